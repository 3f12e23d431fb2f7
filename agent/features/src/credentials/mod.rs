//! The cluster's keys and generated passwords: [`pki`] issues and renews certificates, and [`rotation`] replaces the CA and the passwords.

pub mod pki;
pub mod rotation;
