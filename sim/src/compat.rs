//! Deprecated aliases for exported items that were renamed or moved.

use crate::engine::Engine;
use crate::invariants::Violation;
use crate::journal::ReplayReport;
use crate::plan::{FaultKind, Plan};
use crate::recording::{Lane, Recording, Track};
use crate::rng::Rng;
use crate::run::Run;
use crate::schedule::Schedule;
use crate::world::event::{Event, Fault, HostId, Site};
use crate::world::host::{Host, SimGuard};
use crate::world::postgres::Postgres;
use crate::world::{GhostState, StepOutput, World};
use primacy_core::instance::{Failure, Observation};
use primacy_core::store::LeaseRecord;
use primacy_core::{Command, Effect, Epoch, Guard, Name};

/// Expands to the old names of one module. Each module invokes it, because an alias must stay at its old path.
///
/// Enums are re-exported instead of aliased, because variants cannot be imported through a type alias.
macro_rules! deprecated_aliases {
    (plan) => {
        #[doc(hidden)]
        #[deprecated(note = "use `PlannedFault`")]
        pub type Trouble = PlannedFault;
        #[doc(hidden)]
        pub use self::FaultKind as What;
        #[doc(hidden)]
        #[deprecated(note = "use `all_faults`")]
        pub fn alphabet() -> Vec<FaultKind> {
            all_faults()
        }
    };
    (schedule) => {
        #[doc(hidden)]
        #[deprecated(note = "use `Rng`")]
        pub type Dice = $crate::rng::Rng;
    };
    (run) => {
        #[doc(hidden)]
        #[deprecated(note = "use `event_label`")]
        pub fn word(event: &primacy_core::Event) -> &'static str {
            event_label(event)
        }
    };
    (scenario) => {
        #[doc(hidden)]
        #[deprecated(note = "use `ScenarioResult`")]
        pub type Played = ScenarioResult;
        #[doc(hidden)]
        #[deprecated(note = "use `load`")]
        pub fn named(names: &[String]) -> Result<Vec<Scenario>> {
            load(names)
        }
        #[doc(hidden)]
        #[deprecated(note = "use `parse_name`")]
        pub fn known(text: &str) -> Result<String, String> {
            parse_name(text)
        }
        #[doc(hidden)]
        #[deprecated(note = "use `new_run`")]
        pub fn opening(scenario: &Scenario, with_trace: bool) -> Run {
            new_run(scenario, with_trace)
        }
        #[doc(hidden)]
        #[deprecated(note = "use `apply_step`")]
        pub fn take(run: &mut Run, step: &Step) -> Result<()> {
            apply_step(run, step)
        }
    };
    (states) => {
        #[doc(hidden)]
        #[deprecated(note = "use `observed_transitions`")]
        pub fn seen() -> BTreeSet<Transition> {
            observed_transitions()
        }
    };
    (regressions) => {
        #[doc(hidden)]
        #[deprecated(note = "use `SavedPlan`")]
        pub type Kept = SavedPlan;
    };
    (journal) => {
        #[doc(hidden)]
        #[deprecated(note = "use `ReplayReport`")]
        pub type Replayed = ReplayReport;
    };
    (exhaust) => {
        #[doc(hidden)]
        #[deprecated(note = "use `Options`")]
        pub type Choice = Options;
    };
    (picture) => {
        #[doc(hidden)]
        #[deprecated]
        pub mod film {
            pub use $crate::recording::{Lane, Span, Track, marker_site as mark};
            pub use $crate::recording::{Recording as Film, TraceLine as Told};
        }
    };
    (world) => {
        #[doc(hidden)]
        #[deprecated(note = "use `StepOutput`")]
        pub type Trail = StepOutput;
        #[doc(hidden)]
        pub use self::DataViolation as Wrong;
        #[doc(hidden)]
        #[deprecated(note = "use `Transition`")]
        pub type Move = Transition;
        #[doc(hidden)]
        #[deprecated(note = "use `GhostState`")]
        pub type Record = GhostState;
        #[doc(hidden)]
        #[deprecated]
        pub mod orders {}
    };
    (agent) => {
        #[doc(hidden)]
        #[deprecated(note = "use `input_label`")]
        pub fn word(input: &Input) -> &'static str {
            input_label(input)
        }
        #[doc(hidden)]
        #[deprecated(note = "use `effect_label`")]
        pub fn kind(effect: &Effect) -> &'static str {
            effect_label(effect)
        }
    };
    (enumerate) => {
        #[doc(hidden)]
        #[deprecated(note = "use `EventCounts`")]
        pub type Spent = EventCounts;
    };
    (event) => {
        #[doc(hidden)]
        #[deprecated(note = "use `MessageId`")]
        pub type FlightId = MessageId;
    };
    (host) => {
        #[doc(hidden)]
        pub use self::Message as Cargo;
        #[doc(hidden)]
        pub use self::SimGuard as Warden;
        #[doc(hidden)]
        #[deprecated(note = "use `Envelope`")]
        pub type Flight = Envelope;
    };
    (invariants) => {
        #[doc(hidden)]
        #[deprecated]
        pub mod accusation {
            pub use super::manual_promotion::check;
        }
        #[doc(hidden)]
        #[deprecated]
        pub mod ancestor_join {
            pub use super::wal_ancestry::check;
        }
        #[doc(hidden)]
        #[deprecated]
        pub mod epoch_fence {
            pub use super::epoch_owner::check;
        }
        #[doc(hidden)]
        #[deprecated]
        pub mod kept_promise {
            pub use super::sync_durability::check;
        }
        #[doc(hidden)]
        #[deprecated]
        pub mod lease_guard {
            pub use super::writer_lease::check;
        }
        #[doc(hidden)]
        #[deprecated]
        pub mod no_destroy {
            pub use super::data_preservation::check;
        }
        #[doc(hidden)]
        #[deprecated]
        pub mod quorum_met {
            pub use super::quorum_intersection::check;
        }
        #[doc(hidden)]
        #[deprecated]
        pub mod truthful_endpoint {
            pub use super::health_endpoint::check;
        }
        #[doc(hidden)]
        #[deprecated]
        pub mod whole_copy {
            pub use super::data_dir_integrity::check;
        }
    };
    (succession) => {
        #[doc(hidden)]
        #[deprecated(note = "use `has_primary`")]
        pub fn leads(world: &World) -> bool {
            has_primary(world)
        }
        #[doc(hidden)]
        #[deprecated(note = "use `eligible_successor`")]
        pub fn heir(world: &World) -> Option<HostId> {
            eligible_successor(world)
        }
    };
}

impl Rng {
    #[doc(hidden)]
    #[deprecated(note = "use `next_u64`")]
    pub fn roll(&mut self) -> u64 {
        self.next_u64()
    }
}

impl FaultKind {
    #[doc(hidden)]
    #[deprecated(note = "use `start_faults`")]
    pub fn begins(self) -> Vec<Fault> {
        self.start_faults()
    }
    #[doc(hidden)]
    #[deprecated(note = "use `end_faults`")]
    pub fn ends(self) -> Vec<Fault> {
        self.end_faults()
    }
    #[doc(hidden)]
    #[deprecated(note = "use `command`")]
    pub fn asks(self) -> Option<(HostId, Command)> {
        self.command()
    }
    #[doc(hidden)]
    #[deprecated(note = "use `label`")]
    pub fn word(self) -> &'static str {
        self.label()
    }
}

impl Engine {
    #[doc(hidden)]
    #[deprecated(note = "use `record`")]
    pub fn film(self, seed: u64, plan: &Plan) -> Recording {
        self.record(seed, plan)
    }
    #[doc(hidden)]
    #[deprecated(note = "use `replay_command`")]
    pub fn replay(self, seed: u64, plan: &Plan) -> String {
        self.replay_command(seed, plan)
    }
}

impl Run {
    #[doc(hidden)]
    #[deprecated(note = "use `schedule_fault`")]
    pub fn plan_trouble(&mut self, start_us: u64, duration_us: u64, kind: FaultKind) {
        self.schedule_fault(start_us, duration_us, kind)
    }
    #[doc(hidden)]
    #[deprecated(note = "use `in_fault_phase`")]
    pub fn goes_wrong(&self) -> bool {
        self.in_fault_phase()
    }
    #[doc(hidden)]
    #[deprecated(note = "use `record_violation`")]
    pub fn blame(&mut self, violation: Violation) {
        self.record_violation(violation)
    }
    #[doc(hidden)]
    #[deprecated(note = "use `apply_external`")]
    pub fn act(&mut self, now: u64, action: impl FnOnce(&mut World, &mut StepOutput)) {
        self.apply_external(now, action)
    }
}

impl Schedule {
    #[doc(hidden)]
    #[deprecated(note = "use `last_watch_delivery`")]
    pub fn last_news(&self) -> u64 {
        self.last_watch_delivery()
    }
    #[doc(hidden)]
    #[deprecated(note = "use `max_lateness`")]
    pub fn latest(&self) -> u64 {
        self.max_lateness()
    }
    #[doc(hidden)]
    #[deprecated(note = "use `store_blackout`")]
    pub fn silent(&self, host: HostId, now: u64) -> [bool; 2] {
        self.store_blackout(host, now)
    }
    #[doc(hidden)]
    #[deprecated(note = "use `rng`")]
    pub fn dice(&mut self) -> &mut Rng {
        self.rng()
    }
}

impl ReplayReport {
    #[doc(hidden)]
    #[deprecated(note = "use `uncovered_transitions`")]
    pub fn unseen(&self) -> Vec<String> {
        self.uncovered_transitions()
    }
}

impl Recording {
    #[doc(hidden)]
    #[deprecated(note = "use `continues_at`")]
    pub fn goes_on(&self, now: u64) -> bool {
        self.continues_at(now)
    }
    #[doc(hidden)]
    #[deprecated(note = "use `add_line`")]
    pub fn tell(&mut self, at: u64, site: Option<Site>, text: &str) {
        self.add_line(at, site, text)
    }
    #[doc(hidden)]
    #[deprecated(note = "use `sample`")]
    pub fn see(&mut self, world: &World, schedule: &Schedule, violated: bool) {
        self.sample(world, schedule, violated)
    }
}

impl Lane {
    #[doc(hidden)]
    #[deprecated(note = "use `writable_without_lease`")]
    pub fn overdue(&self, end: u64) -> Track {
        self.writable_without_lease(end)
    }
}

impl World {
    #[doc(hidden)]
    #[deprecated(note = "use `observe`")]
    pub fn found(&self, host: HostId) -> Observation {
        self.observe(host)
    }
    #[doc(hidden)]
    #[deprecated(note = "use `lease_record`")]
    pub fn reign(&self) -> Option<&LeaseRecord> {
        self.lease_record()
    }
    #[doc(hidden)]
    #[deprecated(note = "use `exceeds_epoch_bound`")]
    pub fn is_beyond(&self) -> bool {
        self.exceeds_epoch_bound()
    }
    #[doc(hidden)]
    #[deprecated(note = "use `store_rollback_detected`")]
    pub fn store_is_doubted(&self) -> bool {
        self.store_rollback_detected()
    }
    #[doc(hidden)]
    #[deprecated(note = "use `has_non_expiring_lease`")]
    pub fn has_endless_reign(&self) -> bool {
        self.has_non_expiring_lease()
    }
    #[doc(hidden)]
    #[deprecated(note = "use `can_reach_leader`")]
    pub fn is_in_touch(&self, host: HostId) -> Option<bool> {
        self.can_reach_leader(host)
    }
    #[doc(hidden)]
    #[deprecated(note = "use `is_unknowingly_replaced`")]
    pub fn is_overruled(&self, name: &Name, epoch: Epoch) -> bool {
        self.is_unknowingly_replaced(name, epoch)
    }
    #[doc(hidden)]
    #[deprecated(note = "use `is_replaced_early`")]
    pub fn is_outvoted(&self, name: &Name, epoch: Epoch) -> bool {
        self.is_replaced_early(name, epoch)
    }
    #[doc(hidden)]
    #[deprecated(note = "use `execute_effects`")]
    pub fn carry_out(&mut self, host: HostId, effects: Vec<Effect>, output: &mut StepOutput) {
        self.execute_effects(host, effects, output)
    }
    #[doc(hidden)]
    #[deprecated(note = "use `count_event`")]
    pub fn spend(&mut self, event: &Event) {
        self.count_event(event)
    }
}

impl GhostState {
    #[doc(hidden)]
    #[deprecated(note = "use `loss_is_excused`")]
    pub fn forgiven(&self) -> bool {
        self.loss_is_excused()
    }
}

impl Host {
    #[doc(hidden)]
    #[deprecated(note = "use `clock_affects_lease`")]
    pub fn times_a_lease(&self) -> bool {
        self.clock_affects_lease()
    }
}

impl SimGuard {
    #[doc(hidden)]
    #[deprecated(note = "use `status`")]
    pub fn heard(self) -> Guard {
        self.status()
    }
}

impl Postgres {
    #[doc(hidden)]
    #[deprecated(note = "use `start_failure`")]
    pub fn obstacle(&self) -> Option<Failure> {
        self.start_failure()
    }
    #[doc(hidden)]
    #[deprecated(note = "use `was_sync_primary`")]
    pub fn waits(&self) -> bool {
        self.was_sync_primary()
    }
}
