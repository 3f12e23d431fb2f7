//! Invariant I30: a rolling restart takes down one member at a time, keeps the standbys that commits need, never leaves a
//! standby with a lower limit or version than its primary, does nothing unasked in maintenance mode, and ends.
//!
//! The check has its own small cluster, which advances by a few steps in each round. The faults are slow starts, a leader
//! that lists standbys late, slow replay, crashes, maintenance mode, and a member whose restart changes nothing.

use crate::models::*;
use crate::policy::rolling_restart::{Cluster, Member, Mode, Step, next};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const STEPS_PER_ROUND: usize = 8;

/// The values that a server runs with: two limits that a standby takes from its primary, and the version.
type Values = [u64; 3];
const INITIAL: Values = [5, 5, 5];

#[derive(Clone, Debug)]
struct Server {
    running: Values,
    /// The primary's limits, as far as this server has replayed them.
    replayed: Values,
    up: bool,
    listed: bool,
    promotable: bool,
    /// A parameter stays pending however often it restarts.
    incurable: bool,
    /// The values with which it ran when it was last restarted.
    restarted_with: Option<Values>,
    restarts: u32,
}

#[derive(Clone, Debug)]
struct Check {
    rng: Rng,
    servers: Vec<Server>,
    primary: usize,
    wanted: Values,
    mode: Mode,
    switchovers: u32,
}

impl Check {
    fn new(seed: u64) -> Check {
        let mut rng = Rng::new(seed.rotate_left(30));
        let server = |rng: &mut Rng| Server {
            running: INITIAL,
            replayed: INITIAL,
            up: true,
            listed: false,
            promotable: rng.permille(800),
            incurable: rng.permille(50),
            restarted_with: None,
            restarts: 0,
        };
        let servers = (0..rng.between(1, 4)).map(|_| server(&mut rng)).collect();
        let wanted = [rng.between(4, 6), rng.between(4, 6), rng.between(5, 6)];
        let mode = [Mode::Asynchronous, Mode::Fixed(1), Mode::Quorum][rng.between(0, 2) as usize];
        Check { rng, servers, primary: 0, wanted, mode, switchovers: 0 }
    }

    fn advance(&mut self) -> Result<(), String> {
        for _ in 0..STEPS_PER_ROUND {
            self.evolve();
            if self.step()? {
                *self = Check::new(self.rng.next_u64());
            }
        }
        Ok(())
    }

    /// Servers crash, come back and replay, and the leader updates its list.
    fn evolve(&mut self) {
        let limits = self.servers[self.primary].running;
        for index in 0..self.servers.len() {
            let listed = self.servers.iter().filter(|server| server.listed).count();
            let server = &mut self.servers[index];
            let rng = &mut self.rng;
            let has_room = self.mode != Mode::Fixed(listed) && index != self.primary;
            server.up = if server.up { !rng.permille(10) } else { rng.permille(600) };
            server.listed =
                server.up && (server.listed || server.promotable && has_room && rng.permille(500));
            if server.up && rng.permille(500) {
                server.replayed = limits;
            }
        }
    }

    fn member(&self, index: usize) -> Member<'static> {
        let server = &self.servers[index];
        let pairs = || server.running.into_iter().zip(self.wanted);
        Member {
            name: NAMES[index],
            available: server.up,
            due: server.running != self.wanted || server.incurable,
            attempted: server.restarted_with == Some(server.running),
            lowers_limit: pairs().any(|(running, wanted)| wanted < running),
            raises: pairs().any(|(running, wanted)| wanted > running),
            knows_limits: server.replayed == self.servers[self.primary].running,
            priority: server.promotable.into(),
            may_acknowledge: server.promotable,
            listed: server.listed,
        }
    }

    /// Performs the policy's next step. Returns whether the rolling restart has ended.
    fn step(&mut self) -> Result<bool, String> {
        let others = (0..self.servers.len()).filter(|index| *index != self.primary);
        let standbys: Vec<_> = others.map(|index| self.member(index)).collect();
        let primary = Some(self.member(self.primary));
        let on_hold = self.rng.permille(100);
        let switchover_helps = self.switchovers == 0;
        let index = |name| NAMES.iter().position(|known| *known == name).expect("a member's name");
        match next(
            &Cluster { primary, standbys: &standbys, mode: self.mode, switchover_helps, on_hold },
            None,
        ) {
            Step::Wait(_) => Ok(false),
            Step::Done if self.servers.iter().all(|server| server.running == self.wanted) => Ok(true),
            Step::Done => Err("it ended although a member runs with the old settings".to_owned()),
            Step::Stuck(name) if self.servers[index(name)].incurable => Ok(true),
            Step::Stuck(name) => {
                Err(format!("it gave up on {name}, which a restart in the right order would cure"))
            }
            _ if on_hold => Err("it restarts a member in maintenance mode".to_owned()),
            Step::Restart(name) => self.restart(index(name), self.primary).map(|()| false),
            Step::Switchover(name) if self.servers[index(name)].listed => {
                self.switchovers += 1;
                self.restart(self.primary, index(name)).map(|()| false)
            }
            Step::Switchover(name) => Err(format!("it switches over to {name}, which cannot be promoted")),
        }
    }

    /// Restarts one server. Afterwards `primary` is the primary.
    fn restart(&mut self, index: usize, primary: usize) -> Result<(), String> {
        let name = NAMES[index];
        if self.servers.iter().any(|server| !server.up) {
            return Err(format!("it restarts {name} while a member is down"));
        }
        let spares = || self.servers.iter().enumerate().filter(|(at, _)| ![index, self.primary].contains(at));
        if self.mode == Mode::Quorum
            && spares().any(|(_, spare)| spare.promotable)
            && !spares().any(|(_, spare)| spare.listed)
        {
            return Err(format!(
                "commits would block while {name} restarts, although another standby streams"
            ));
        }
        self.servers[self.primary].replayed = self.servers[self.primary].running;
        self.primary = primary;
        self.servers[primary].listed = false;
        let server = &mut self.servers[index];
        server.restarted_with = Some(server.running);
        server.up = false;
        server.listed = false;
        server.running = self.wanted;
        if index != primary {
            for limit in 0..2 {
                server.running[limit] = self.wanted[limit].max(server.replayed[limit]);
            }
        }
        server.restarts += 1;
        if server.restarts > 3 || self.switchovers > 1 {
            return Err(format!("it keeps restarting {name}"));
        }
        let needed = self.servers[primary].running;
        match self
            .servers
            .iter()
            .position(|server| server.running.iter().zip(&needed).any(|(has, needs)| has < needs))
        {
            Some(at) => Err(format!("{} is left with a lower limit or version than its primary", NAMES[at])),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Check;

    #[test]
    fn many_rolling_restarts_keep_the_invariant() {
        let mut check = Check::new(1);
        assert_eq!((0..5_000).try_for_each(|_| check.advance()), Ok(()));
    }
}

#[test]
fn a_rolling_restart_keeps_the_cluster_writable() {
    for_seeds(|seed| rounds(Check::new(seed), Check::advance));
}
