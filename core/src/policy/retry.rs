//! Timing of requests to other members.
