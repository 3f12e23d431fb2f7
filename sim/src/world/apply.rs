//! The world's transition relation.

use super::event::{Event, HostId};
use super::output::StepOutput;
use super::state::World;
use primacy_core::{Command, Input};

impl World {
    /// Applies an event. Returns false, with the world unchanged, if the event is not enabled.
    pub fn apply(&mut self, event: &Event, output: &mut StepOutput) -> bool {
        let happened = self.dispatch(event, output);
        if happened && self.setup.instant {
            self.settle(output);
        }
        happened
    }

    fn dispatch(&mut self, event: &Event, output: &mut StepOutput) -> bool {
        match event {
            Event::Advance(by) => self.advance(*by),
            Event::AdvanceBut(host) => self.advance_but(*host),
            Event::Wake(host) => self.feed_input(*host, Input::Wake, output),
            Event::Deliver(envelope) => self.deliver(*envelope, output),
            Event::Lose(envelope) => self.lose(*envelope),
            Event::Stall(envelope) => self.stall(*envelope),
            Event::Expire(host, op) => self.expire(*host, *op, output),
            Event::Perform(host, op) => self.perform(*host, *op, output),
            Event::Fail(host, op) => self.fail(*host, *op, output),
            Event::Unheard(host, op) => self.perform_as_failed(*host, *op, output),
            Event::GuardFires(host) => self.guard_fires(*host, output),
            Event::Probe(host) | Event::ProbeFails(host) if self.probed_inquiry(*host).is_some() => {
                self.answer_probed(*host, *event == Event::ProbeFails(*host), output)
            }
            Event::Probe(host) => self.confirm_cluster_mode(*host, output) | self.probe(*host, output),
            Event::ProbeFails(host) => self.probe_fails(*host, output),
            Event::Replicate(host) => self.replicate(*host, output),
            Event::Replayed(host) => self.replayed(*host, output),
            Event::Contact(host, answered) => self.answer_probe(*host, *answered, output),
            Event::Commit(host) if self.is_remote(*host) => self.remote_commit(*host, output),
            Event::Commit(host) => self.commit(*host, output),
            Event::OrphansEnd(host) => std::mem::take(&mut self.host(*host).postgres.orphans),
            Event::Fault(fault) => self.fault(*fault, output),
            Event::Operate(host, command) => {
                let request = primacy_core::RequestId(1);
                if let Command::Failover { consent } | Command::Reinit { consent } = command {
                    self.host(*host).consents = *consent;
                }
                if *command == (Command::Failover { consent: true }) {
                    self.power_off_old_leader(*host, output);
                }
                self.feed_input(*host, Input::Command(request, command.clone()), output)
            }
        }
    }

    fn advance(&mut self, by: u64) -> bool {
        self.now += by;
        let ticks = u8::try_from(by).unwrap_or(u8::MAX);
        for machine in &mut self.hosts {
            machine.clock.rests = machine.clock.rests.saturating_sub(ticks);
        }
        true
    }

    fn advance_but(&mut self, slow: HostId) -> bool {
        self.advance(1);
        let rests = self.setup.bounds.drift_every;
        let clock = &mut self.host(slow).clock;
        clock.offset -= 1;
        clock.rests = rests;
        true
    }
}
