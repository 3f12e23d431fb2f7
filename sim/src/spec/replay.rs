//! Executes steps that the solver has chosen, to confirm that it and the compiler read the model alike.

use super::model::Model;
use super::sets::{Epoch, Member, Members, Wal};

/// The end of an execution.
#[derive(Debug)]
pub struct Replay {
    /// The conditions that its steps have broken.
    pub broken: Vec<&'static str>,
    /// The properties that its last state violates.
    pub violated: Vec<&'static str>,
}

/// Executes steps from the initial state; `None` if a name or the number of arguments is wrong.
///
/// Sets are bit masks. Bits `2e - 2` and `2e - 1` of a WAL are two records of epoch `e`.
pub fn replay<'a>(steps: impl IntoIterator<Item = (&'a str, &'a [u64])>) -> Option<Replay> {
    let mut model = Model::default();
    let wal = |bits: u64| {
        let records = (0..64).filter(|bit| bits >> bit & 1 == 1);
        records.map(|bit| ((Epoch::from(bit) / 2 + 1, bit), 1)).collect::<Wal>()
    };
    for (name, arguments) in steps {
        let (&first, rest) = arguments.split_first()?;
        let m = first as Member;
        match (name, rest) {
            ("wait", []) => model.wait(first),
            ("recover_store", &[epoch]) => model.recover_store(m, epoch as Epoch),
            ("read", []) => model.read(m),
            ("claim", &[epoch, ttl, by]) => model.claim(m, epoch as Epoch, ttl, Members(by)),
            ("force_claim", &[epoch, ttl]) => model.force_claim(m, epoch as Epoch, ttl),
            ("heartbeat", &[ttl]) => model.heartbeat(m, ttl),
            ("release", []) => model.release(m),
            ("grant", &[to, until]) => model.grant(m, to as Member, until),
            ("arm", &[until, grantors]) => model.arm(m, until, Members(grantors)),
            ("promote", &[epoch, standbys, needed]) => {
                model.promote(m, epoch as Epoch, Members(standbys), needed)
            }
            ("stop", []) => model.stop(m),
            ("resume", &[epoch]) => model.resume(m, epoch as Epoch),
            ("seal", []) => model.seal(m),
            ("withdraw", &[epoch]) => model.withdraw(m, epoch as Epoch),
            ("follow", &[epoch]) => model.follow(m, epoch as Epoch),
            ("set_quorum", &[listed, acks, same, replicas]) => {
                model.set_quorum(m, Members(listed), acks, Members(same), Members(replicas));
            }
            ("set_standbys", &[standbys, needed]) => model.set_standbys(m, Members(standbys), needed),
            ("write", &[bits]) => model.write(m, wal(bits)),
            ("receive", &[source, bits]) => model.receive(m, source as Member, wal(bits)),
            ("report", &[to, bits]) => model.report(m, to as Member, wal(bits)),
            ("disconnect", &[from]) => model.disconnect(m, from as Member),
            ("discard", []) => model.discard(m),
            ("acknowledge", &[bits, replicas]) => model.acknowledge(m, wal(bits), Members(replicas)),
            _ => return None,
        }
    }
    let properties = [
        ("one_writer", model.one_writer()),
        ("fencing", model.fencing()),
        ("durability", model.durability()),
    ];
    let violated = properties.into_iter().filter(|(_, holds)| !holds).map(|(name, _)| name).collect();
    Some(Replay { broken: model.broken, violated })
}
