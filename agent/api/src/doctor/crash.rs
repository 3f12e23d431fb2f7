//! The settings of a member that decide between a failover and a recovery in place, after the primary has crashed under load.

use primacy_core::Span;
use primacy_core::store::View;
use primacy_member::http::privacy;
use primacy_member::settings::Settings;
use primacy_store::records::directory::Directory;
use serde::{Deserialize, Serialize};

/// What a member does if its server crashes while it is a busy primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reaction {
    /// It fails over if that is faster and loses nothing.
    FailsOverIfFaster,
    /// `primary_start_timeout` is 0.
    FailsOverAtOnce,
    /// `primary_start_timeout` has another value.
    AwaitsStartTimeout,
    /// `primacy.early_failover` is off.
    LacksEarlyFailover,
}

/// A setting that keeps a crashed primary's last WAL from a standby.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Obstacle {
    pub cause: String,
    pub remedy: String,
}

/// How a member would handle a crash of its primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CrashHandling {
    pub reaction: Reaction,
    /// The number of standbys that confirm each commit.
    pub acks: usize,
    /// The standbys in the quorum record.
    pub electable: Vec<String>,
    pub obstacles: Vec<Obstacle>,
}

impl CrashHandling {
    /// `denied` are the other members that `restapi.allowlist` does not admit.
    pub(crate) fn of(
        settings: &Settings,
        directory: &Directory,
        view: &View,
        denied: &[String],
    ) -> CrashHandling {
        let mut obstacles = Vec::new();
        if !settings.rest.authenticates() {
            obstacles.push(Obstacle {
                cause: "its REST API has no authentication".to_owned(),
                remedy: "set the same restapi.authentication on all members".to_owned(),
            });
        }
        if let Some(exposure) = exposure(settings, directory) {
            obstacles.push(Obstacle {
                cause: "the REST API protects data less than replication does".to_owned(),
                remedy: exposure.to_string(),
            });
        }
        // The leader only sends WAL, which its own allowlist does not affect.
        let leads = view.lease.as_ref().is_some_and(|lease| lease.holder == settings.name);
        if !denied.is_empty() && !leads {
            obstacles.push(Obstacle {
                cause: format!("its restapi.allowlist denies {}", denied.join(", ")),
                remedy: "add them to restapi.allowlist, or set restapi.allowlist_include_members".to_owned(),
            });
        }
        let electable = view.quorum_record.iter().flat_map(|record| record.quorum.members.keys());
        let electable = electable.map(ToString::to_string).collect();
        CrashHandling { reaction: reaction(settings), acks: settings.core.acks, electable, obstacles }
    }
}

fn reaction(settings: &Settings) -> Reaction {
    if settings.core.crash_failover {
        Reaction::FailsOverIfFaster
    } else if settings.core.restarts_max == 0 {
        Reaction::FailsOverAtOnce
    } else if settings.core.suspect_after == Span::ZERO {
        Reaction::LacksEarlyFailover
    } else {
        Reaction::AwaitsStartTimeout
    }
}

/// Why this member would neither accept nor send WAL.
fn exposure(settings: &Settings, directory: &Directory) -> Option<privacy::Exposure> {
    if let Err(exposure) = privacy::check_server(settings) {
        return Some(exposure);
    }
    let contents = directory.get();
    let mut endpoints = contents.members.values().filter_map(|member| member.api_endpoint());
    endpoints.find_map(|endpoint| privacy::check_client(settings, &endpoint).err())
}
