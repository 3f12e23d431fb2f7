//! The first attempt at an operation's command, with the step's fault and mistake.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use super::hosts::{Command, Ended, Role};
use super::plan::{Competitor, Fault, FaultKind, Mistake, Step};
use super::state::Life;
use crate::cluster::Node;
use crate::cluster::mounts::leave_free;
use crate::network::Rule;

impl Life<'_> {
    /// Runs `command`, and returns once it has ended and the fault has been repaired.
    pub(super) fn attempt(&self, step: &Step, command: &Command) -> Result<Ended> {
        let mut interrupt_ms = None;
        let mut second = None;
        let mut command = command.clone();
        match step.mistake {
            Some(Mistake::Interrupt(ms)) => interrupt_ms = Some(ms),
            Some(Mistake::SecondCommand(competitor)) => {
                second = Some(self.second_command(competitor, step).start(self.transcript, None)?);
                self.transcript.comment("the next command runs at the same time");
            }
            // Most commands work on any host. After a refusal, the caller repeats it on the right one.
            Some(Mistake::WrongHost) => command.node = self.wrong_host(&command.node),
            Some(Mistake::Repetition) | None => {}
        }
        if let Some(mistake) = step.mistake.filter(|mistake| *mistake != Mistake::Repetition) {
            self.transcript.count(&mistake);
        }
        let running = command.start(self.transcript, interrupt_ms)?;
        self.inject(step.fault)?;
        let ended = running.wait(self.transcript)?;
        if let Some(second) = second {
            second.wait(self.transcript)?;
        }
        Ok(ended)
    }

    /// Makes the mistake of running a `command` again that has succeeded. The checks after the step show any
    /// harm.
    pub(super) fn repeat(&self, step: &Step, command: &Command) -> Result<()> {
        if step.mistake == Some(Mistake::Repetition) {
            self.transcript.count(&Mistake::Repetition);
            command.run(self.transcript)?;
        }
        Ok(())
    }

    fn second_command(&self, competitor: Competitor, step: &Step) -> Command {
        let words: &[&str] = match competitor {
            Competitor::Restart => &["restart", "--rolling", "--force"],
            Competitor::Backup => &["backup", "run", "--full"],
            Competitor::Switchover => &["switchover", "--force"],
        };
        Command::new(&self.member(step.member + 1), words)
    }

    /// The witness, or else another member than the `right` one.
    fn wrong_host(&self, right: &Node) -> Node {
        let mut hosts = self.with_role(Role::Witness);
        hosts.extend(self.with_role(Role::Member));
        let mut nodes = hosts.into_iter().map(|index| &self.machines[index].node);
        nodes.find(|node| *node != right).unwrap_or(right).clone()
    }

    /// Waits for the time of the `fault`, injects it, and repairs it.
    pub(super) fn inject(&self, fault: Option<Fault>) -> Result<()> {
        let Some(fault) = fault else { return Ok(()) };
        sleep(Duration::from_millis(fault.after_ms));
        let last = |what: &str| {
            self.transcript.count(&fault.kind);
            self.transcript.comment(&format!("after {} ms, {what} for {} ms", fault.after_ms, fault.for_ms));
            sleep(Duration::from_millis(fault.for_ms));
        };
        match fault.kind {
            FaultKind::PowerLoss => {
                let machine = &self.machines[self.member_index(fault.member)];
                machine.node.crash()?;
                last(&format!("{:?} loses power", machine.node));
                machine.mount()?;
                machine.node.start()?;
            }
            FaultKind::Disturbance => {
                let rules = self.machines.iter().flat_map(|machine| Rule::isolate(machine.node.host));
                self.cluster.lab().set_rules(rules.collect())?;
                last("all links are down");
                self.cluster.lab().set_rules(Vec::new())?;
            }
            FaultKind::FullVolume => {
                let members =
                    (0..self.members().len()).map(|offset| self.member_index(fault.member + offset));
                let mut machines = members.map(|index| &self.machines[index]);
                let Some(machine) = machines.find(|machine| machine.traits.has_volume) else {
                    self.transcript.comment("no member has a volume of its own to fill");
                    return Ok(());
                };
                // The volume may fill up before all of this is allocated.
                let _ = leave_free(&machine.node, "volume", 1);
                last(&format!("the volume of {:?} is full", machine.node));
                machine.node.sh("rm volume/ballast")?;
            }
            FaultKind::AbsentRepository => {
                let client = self.cluster.client();
                let location = &self.repository.location;
                client.sh(&format!("mv '{location}' unmounted"))?;
                last("the repository is not mounted");
                // A mount hides whatever was written to its mount point.
                client.sh(&format!("rm -rf '{location}'; mv -T unmounted '{location}'"))?;
            }
        }
        Ok(())
    }
}
