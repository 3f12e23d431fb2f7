//! The cluster and the steps that a seed draws. A plan is saved as JSON, so that it replays after the
//! generator has changed.

use serde::{Deserialize, Serialize};

use crate::random::Random;

/// The hosts that can be members. One more is kept for a drill.
pub(super) const HOSTS: usize = 5;

/// The newest version to which a cluster is upgraded.
pub(super) const NEWEST_POSTGRES: u32 = 18;

/// One life of a cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Plan {
    /// The seed that has drawn it, before any step was dropped.
    pub seed: u64,
    /// The major version with which the cluster begins.
    pub postgres: u32,
    /// The number of database members with which it begins.
    pub members: usize,
    /// The host after those is a witness.
    pub has_witness: bool,
    /// `synchronous_mode_strict` is on.
    pub is_strict: bool,
    /// The repository is compressed, as it is by default.
    pub is_compressed: bool,
    /// The client host has a proxy with a pooler.
    #[serde(default)]
    pub has_pooler: bool,
    /// The hosts are in three sites, in turn.
    #[serde(default)]
    pub has_sites: bool,
    pub hosts: Vec<Traits>,
    pub data: Data,
    pub steps: Vec<Step>,
}

/// How a host differs from the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Traits {
    /// Its data checksums are disabled after it has first joined.
    pub lacks_checksums: bool,
    /// Its time zone is this many hours ahead of UTC.
    pub zone: i8,
    /// It has more shared buffers.
    pub has_more_memory: bool,
    /// Its data directory is on a volume of its own, and has a space in its name.
    pub has_volume: bool,
}

/// What the cluster has besides the ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Data {
    pub tablespace: bool,
    pub unlogged_table: bool,
    pub subscription: bool,
    /// A consumer reads a permanent slot.
    pub logical_slot: bool,
    /// Otherwise, it creates a slot of its own.
    #[serde(default)]
    pub unlisted_slot: bool,
    pub awkward_names: bool,
}

/// One operation, and what goes wrong during it. A member is named by a number, which counts through the
/// members at that time, so that a step stays valid when earlier ones are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Step {
    pub operation: Operation,
    /// The member on which the operator works.
    pub member: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<Fault>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mistake: Option<Mistake>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub statement: Option<Concurrent>,
}

/// A statement that an application sends `after_ms` after the step has begun.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Concurrent {
    pub kind: StatementKind,
    pub after_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum StatementKind {
    /// Inserts, updates and deletes rows.
    Rows,
    /// Creates a table with an index, a view and a function.
    Schema,
    /// Gives a table new files.
    Rewrite,
    /// Creates a role with settings, and changes a setting of the database.
    Role,
    /// Creates a replication origin.
    Origin,
}

impl Data {
    pub(super) fn has_consumer(&self) -> bool {
        self.logical_slot || self.unlisted_slot
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Operation {
    Join,
    Remove,
    Switchover,
    Restart,
    Rotation,
    Backup,
    Verification,
    /// Restores a copy of a recent time, and discards it.
    Copy,
    /// Restores such a copy, and makes it the cluster's data.
    Accept,
    Upgrade,
    /// Creates a second cluster from the backups, and writes to it.
    Drill,
    LossOfAllHosts,
    /// The repository returns to a snapshot.
    RevertedRepository,
    /// A bit flips in an archived segment.
    DamagedWal,
    /// The newest backup loses a file.
    DamagedBackup,
}

/// A fault that begins `after_ms` after the operator's command, and ends by itself.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fault {
    pub kind: FaultKind,
    pub member: usize,
    pub after_ms: u64,
    pub for_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum FaultKind {
    PowerLoss,
    /// All links are down.
    Disturbance,
    /// The volume of the next member that has its own is full.
    FullVolume,
    AbsentRepository,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Mistake {
    /// Ctrl-C after this many milliseconds.
    Interrupt(u64),
    /// The command is run again after it has succeeded.
    Repetition,
    /// The command is first run on another host.
    WrongHost,
    /// Another operator runs this operation at the same time.
    SecondCommand(Competitor),
}

/// The operation of another operator.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Competitor {
    Switchover,
    Restart,
    Backup,
}

/// What decides whether a step is possible.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub members: usize,
    pub has_witness: bool,
    pub major: u32,
}

impl Shape {
    /// Why the cluster cannot take `step`. That happens once earlier steps have been dropped.
    pub(super) fn obstacle(&self, step: &Step) -> Option<&'static str> {
        match step.operation {
            Operation::Join if self.members + usize::from(self.has_witness) >= HOSTS => {
                Some("no host is left")
            }
            Operation::Remove if self.members <= 2 => Some("the last standby is not removed"),
            Operation::Upgrade if self.major == NEWEST_POSTGRES => {
                Some("the cluster runs the newest version")
            }
            _ => None,
        }
    }

    fn apply(&mut self, step: &Step) {
        match step.operation {
            Operation::Join => self.members += 1,
            Operation::Remove => self.members -= 1,
            Operation::Upgrade => self.major = step.upgrade_target(self.major),
            _ => {}
        }
    }
}

impl Operation {
    /// Whether clients write meanwhile. For the others, the lab must know exactly which rows exist at some time.
    pub(super) fn has_clients(self) -> bool {
        !matches!(self, Operation::Copy | Operation::Accept | Operation::LossOfAllHosts)
    }

    /// Whether it has one command during which a fault or a mistake can happen.
    fn can_go_wrong(self) -> bool {
        use Operation::{DamagedBackup, DamagedWal, Drill, LossOfAllHosts, RevertedRepository};
        !matches!(self, Drill | LossOfAllHosts | RevertedRepository | DamagedWal | DamagedBackup)
    }
}

impl Step {
    /// The version to which it upgrades a cluster of `major`, which is not the newest.
    pub(crate) fn upgrade_target(&self, major: u32) -> u32 {
        major + 1 + self.member as u32 % (NEWEST_POSTGRES - major)
    }

    /// The names of its operation, its fault and its mistake.
    pub(super) fn kinds(&self) -> Vec<String> {
        let mut kinds = vec![name(&self.operation)];
        kinds.extend(self.fault.map(|fault| name(&fault.kind)));
        kinds.extend(self.mistake.as_ref().map(name));
        kinds
    }
}

/// The name of an enum's variant in a saved plan.
pub(super) fn name(variant: &impl Serialize) -> String {
    match serde_json::json!(variant) {
        serde_json::Value::Object(fields) => fields.keys().cloned().collect(),
        other => other.as_str().unwrap_or_default().to_owned(),
    }
}

const OPERATIONS: [(Operation, u64); 15] = [
    (Operation::Join, 5),
    (Operation::Remove, 5),
    (Operation::Switchover, 9),
    (Operation::Restart, 4),
    (Operation::Rotation, 4),
    (Operation::Backup, 9),
    (Operation::Verification, 4),
    (Operation::Copy, 5),
    (Operation::Accept, 10),
    (Operation::Upgrade, 10),
    (Operation::Drill, 4),
    (Operation::LossOfAllHosts, 5),
    (Operation::RevertedRepository, 4),
    (Operation::DamagedWal, 4),
    (Operation::DamagedBackup, 4),
];

impl Plan {
    pub(super) fn draw(seed: u64) -> Plan {
        let mut random = Random::new(seed, 0);
        let postgres = *random.weighted(&[(14, 2), (15, 3), (16, 1), (17, 2)]);
        let members = *random.weighted(&[(2, 5), (3, 4), (4, 1), (5, 1)]);
        let has_witness = members == 2 && random.percent(50);
        let is_strict = random.percent(25);
        let is_compressed = random.percent(50);
        let hosts = (0..HOSTS).map(|_| draw_traits(&mut random)).collect();
        let data = Data {
            tablespace: random.percent(40),
            unlogged_table: random.percent(30),
            subscription: random.percent(35),
            logical_slot: random.percent(30),
            awkward_names: random.percent(40),
            unlisted_slot: random.percent(60),
        };
        let mut random = Random::new(seed, 1);
        let count = random.between(4, 7) as usize;
        let mut shape = Shape { members, has_witness, major: postgres };
        let mut steps = Vec::new();
        while steps.len() < count {
            let step = draw_step(&mut random);
            if shape.obstacle(&step).is_none() {
                shape.apply(&step);
                steps.push(step);
            }
        }
        let has_pooler = Random::new(seed, 2).percent(50);
        let mut random = Random::new(seed, 3);
        let has_sites = random.percent(35);
        for step in steps.iter_mut().filter(|step| step.operation.has_clients()) {
            step.statement = draw_statement(&mut random);
        }
        Plan {
            seed,
            postgres,
            members,
            has_witness,
            is_strict,
            is_compressed,
            has_pooler,
            has_sites,
            hosts,
            data,
            steps,
        }
    }

    /// The same plan without the step at `index`.
    pub(super) fn without(&self, index: usize) -> Plan {
        let mut plan = self.clone();
        plan.steps.remove(index);
        plan
    }
}

fn draw_traits(random: &mut Random) -> Traits {
    Traits {
        lacks_checksums: random.percent(25),
        zone: *random.weighted(&[(0, 4), (1, 1), (9, 1), (-8, 1)]),
        has_more_memory: random.percent(30),
        has_volume: random.percent(40),
    }
}

fn draw_step(random: &mut Random) -> Step {
    let operation = *random.weighted(&OPERATIONS);
    let mut step =
        Step { operation, member: draw_member(random), fault: None, mistake: None, statement: None };
    if operation.can_go_wrong() && random.percent(45) {
        step.fault = Some(draw_fault(random));
    }
    if operation.can_go_wrong() && random.percent(35) {
        step.mistake = Some(draw_mistake(random));
    }
    step
}

fn draw_statement(random: &mut Random) -> Option<Concurrent> {
    use StatementKind::{Origin, Rewrite, Role, Rows, Schema};
    let kind = *random.weighted(&[(Rows, 2), (Schema, 2), (Rewrite, 2), (Role, 1), (Origin, 1)]);
    let after_ms = draw_moment(random);
    random.percent(70).then_some(Concurrent { kind, after_ms })
}

/// Every number of members up to [`HOSTS`] divides the range.
fn draw_member(random: &mut Random) -> usize {
    random.between(0, 60) as usize
}

fn draw_fault(random: &mut Random) -> Fault {
    let kinds = [
        (FaultKind::PowerLoss, 5),
        (FaultKind::Disturbance, 2),
        (FaultKind::FullVolume, 2),
        (FaultKind::AbsentRepository, 2),
    ];
    Fault {
        kind: *random.weighted(&kinds),
        member: draw_member(random),
        after_ms: draw_moment(random),
        for_ms: random.between(1_000, 12_000),
    }
}

/// Most commands end within a few seconds, and an upgrade takes much longer.
fn draw_moment(random: &mut Random) -> u64 {
    let limit = *random.weighted(&[(1_000, 2), (4_000, 2), (20_000, 1)]);
    random.between(50, limit)
}

fn draw_mistake(random: &mut Random) -> Mistake {
    let others = [(Competitor::Switchover, 2), (Competitor::Restart, 1), (Competitor::Backup, 1)];
    match random.between(0, 6) {
        0 | 1 => Mistake::Interrupt(draw_moment(random)),
        2 => Mistake::Repetition,
        3 => Mistake::WrongHost,
        _ => Mistake::SecondCommand(*random.weighted(&others)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_saved_plan_reads_back() {
        for seed in 0..50 {
            let plan = Plan::draw(seed);
            assert_eq!(serde_json::from_str::<Plan>(&serde_json::json!(plan).to_string()).unwrap(), plan);
        }
    }

    #[test]
    fn a_misspelt_key_is_an_error() {
        assert!(serde_json::from_str::<Step>(r#"{"operation": "join", "member": 0}"#).is_ok());
        assert!(
            serde_json::from_str::<Step>(r#"{"operation": "join", "member": 0, "falut": null}"#).is_err()
        );
    }

    #[test]
    fn forty_seeds_draw_every_operation_fault_and_mistake() {
        let steps = (0..40).flat_map(|seed| Plan::draw(seed).steps);
        let kinds: BTreeSet<String> = steps.flat_map(|step| step.kinds()).collect();
        assert_eq!(kinds.len(), OPERATIONS.len() + 4 + 4, "{kinds:?}");
    }
}
