//! The parameters of a run.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::{Charges, Clock};

/// The most nodes that have an address in the simulated network.
const NODES_MAX: usize = 64;
/// The most users that have an address there.
const USERS_MAX: usize = 1 << 24;

/// A part of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// All users log in, which creates their channels.
    Login,
    /// The backend publishes, and nothing else happens.
    Posts,
    /// The follower with the most users crashes while the backend publishes. Its users reconnect.
    Kill,
    /// A stopped or killed node starts again while the backend publishes.
    Start,
    /// The follower with the most users shuts down gracefully while the backend publishes. Its users reconnect.
    Stop,
    /// The JWTs of all users expire in the same second, and nobody returns.
    ExpireTokens,
    /// All channels expire, ten minutes after their users have left.
    ExpireChannels,
}

const NAMES: [(Phase, &str); 7] = [
    (Phase::Login, "login"),
    (Phase::Posts, "posts"),
    (Phase::Kill, "kill"),
    (Phase::Start, "start"),
    (Phase::Stop, "stop"),
    (Phase::ExpireTokens, "expire-tokens"),
    (Phase::ExpireChannels, "expire-channels"),
];

impl fmt::Display for Phase {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(NAMES.iter().find(|(phase, _)| phase == self).map_or("", |(_, name)| name))
    }
}

impl FromStr for Phase {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let phase = NAMES.iter().find(|(_, name)| *name == text).map(|(phase, _)| *phase);
        phase.ok_or_else(|| format!("{text}: no such phase; there are {}", NAMES.map(|(_, name)| name).join(", ")))
    }
}

/// What to simulate. The reference of the options in [the crate's documentation](crate) has the defaults.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The number of users.
    pub users: usize,
    /// The number of nodes.
    pub nodes: usize,
    /// The number of shards on each node.
    pub shards: usize,
    /// The number of users in each room.
    pub room_size: u32,
    /// The phases, in order.
    pub phases: Vec<Phase>,
    /// How many users begin their login per second.
    pub login_rate: u64,
    /// How many POSTs the backend sends per second.
    pub post_rate: u64,
    /// The longest delay before a user's first retry. It doubles with each failure.
    pub backoff: Duration,
    /// Environment variables of every node.
    pub settings: Vec<(String, String)>,
    /// The costs outside of the core.
    pub charges: Charges,
    /// The cost of the core.
    pub clock: Clock,
    /// The run fails when it has used this much real CPU time.
    pub cpu_max: Duration,
    /// The run fails when the process takes this many bytes.
    pub memory_max: u64,
}

impl Plan {
    /// The default plan for a size.
    pub fn new(users: usize, nodes: usize) -> Self {
        use Phase::{ExpireChannels, ExpireTokens, Kill, Login, Posts, Start, Stop};
        Plan {
            users,
            nodes,
            shards: 8,
            room_size: 20,
            phases: match nodes {
                1 | 2 => vec![Login, Posts, ExpireTokens, ExpireChannels],
                _ => vec![Login, Posts, Kill, Start, Stop],
            },
            login_rate: 5_000,
            // One POST per user and minute, but enough that one of them meets the start of a short pause.
            post_rate: (users as u64 / 60).max(1_000),
            // `BACKOFF_MS` of wrs.js.
            backoff: Duration::from_millis(500),
            settings: Vec::new(),
            charges: Charges::MEASURED,
            clock: Clock::Measured,
            cpu_max: Duration::from_secs(1_800),
            memory_max: 8_000_000_000,
        }
    }

    /// Refuses a plan that cannot work, so that it does not fail after a long login.
    pub(super) fn check(&self) -> Result<(), String> {
        if !(1..=USERS_MAX).contains(&self.users) || !(1..=NODES_MAX).contains(&self.nodes) {
            return Err(format!("A run needs 1 to {USERS_MAX} users, and 1 to {NODES_MAX} nodes."));
        }
        if [self.shards as u64, self.room_size.into(), self.login_rate, self.post_rate].contains(&0)
            || self.backoff.is_zero()
        {
            return Err("The shards, the room size, the rates and the backoff must not be 0.".to_owned());
        }
        let (mut running, mut has_users) = (self.nodes, false);
        for phase in &self.phases {
            match phase {
                Phase::Login if !has_users => has_users = true,
                Phase::ExpireChannels if !has_users => {}
                Phase::Login | Phase::ExpireChannels => return Err(format!("{phase}: the users are still logged in")),
                _ if !has_users => return Err(format!("{phase}: no user is logged in")),
                Phase::Posts => {}
                Phase::ExpireTokens => has_users = false,
                Phase::Kill | Phase::Stop if running - 1 > self.nodes / 2 => running -= 1,
                Phase::Kill | Phase::Stop => return Err(format!("{phase}: a majority of the nodes must remain")),
                Phase::Start if running < self.nodes => running += 1,
                Phase::Start => return Err(format!("{phase}: all nodes are running")),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phases_in_an_impossible_order_are_refused() {
        let check = |phases: &str| {
            Plan { phases: phases.split(',').map(|name| name.parse().unwrap()).collect(), ..Plan::new(10, 3) }.check()
        };
        assert_eq!(check("login,kill,start,stop,expire-tokens,expire-channels,login"), Ok(()));
        assert_eq!(check("kill").unwrap_err(), "kill: no user is logged in");
        assert_eq!(check("login,start").unwrap_err(), "start: all nodes are running");
        assert_eq!(check("login,kill,stop").unwrap_err(), "stop: a majority of the nodes must remain");
        assert_eq!(check("login,expire-channels").unwrap_err(), "expire-channels: the users are still logged in");
    }
}
