//! The property that waiting changes nothing, on a node, a cluster and relays with the namespaces of `wrs init`.
//!
//! Users wait for just less than, as long as, or just more than a timer of the server, also before their channel's first message.
//! Only these expiries may show, and the manual documents each:
//!
//! - A channel on which nobody waits is deleted after its `timeout` without a use, and its id then gets 404.
//! - A stream without a message for its `timeout` ends, although it has readers.
//! - An empty channel on which nobody waits is deleted at a limit of channels, or after ten minutes.
//! - Redis removes a history after ten minutes without a publish, a read or a subscriber. A publish-only client stays connected.
//!
//! An idle cluster still sends heartbeats, so most seeds shorten the timeouts to two seconds. One in [`UNEDITED_INTERVAL`] does not.
//!
//! | Module | Contents |
//! |---|---|
//! | `waiters` | The kinds of client that wait |
//! | `scripts` | What the users do, and the invariants |

mod scripts;
mod waiters;

use std::cell::Cell;

use serde_json::{Value, json};

use crate::kit::init;
use crate::sim::cluster::servers::start_nodes;
use crate::sim::shared::differential::settings;
use crate::sim::shared::redis;
use crate::sim::stage::servers::Servers;
use crate::sim::stage::{Relays, Scheduler, Script, Stage};
use crate::sim::{MILLI, Random, SECOND};
use scripts::Return;
use waiters::Kind;

/// The seeds that are a multiple of this run with the real timeouts. It is not a multiple of the number of deployments.
pub const UNEDITED_INTERVAL: u64 = 50;
/// The clients that wait in each namespace with a limit of channels.
const LIMITED_WAITERS: usize = 2;
const MINUTE: u64 = 60 * SECOND;

/// What the scripts must know about a run. Times are in nanoseconds.
struct Setup {
    is_relays: bool,
    is_unedited: bool,
    /// The `timeout` of rooms.
    timeout: u64,
    /// How many clients in the namespaces with a limit have started to wait.
    started: Cell<usize>,
}

impl Setup {
    /// The durations of the server's timers.
    fn timers(&self) -> Vec<u64> {
        match self.is_unedited {
            // Of idle connections, a relay's entries, a history's `ttl`, the `timeout`, and the first two passes of the sweep.
            true => vec![75 * SECOND, 2 * MINUTE, 5 * MINUTE, 10 * MINUTE, 10 * MINUTE, 11 * MINUTE, 12 * MINUTE],
            false => vec![self.timeout, 2 * self.timeout, 2 * self.timeout + SECOND],
        }
    }

    fn poll_waits(&self) -> [u64; 3] {
        if self.is_unedited { [20 * SECOND, 50 * SECOND, MINUTE] } else { [300 * MILLI, self.timeout, MINUTE] }
    }

    fn limited_namespaces(&self) -> &'static [&'static str] {
        if self.is_relays { &["few"] } else { &["few", "fewjobs"] }
    }

    /// Those of `wrs init`, `doc` with durable histories, and copies of `doc` and `jobs` with room for one more channel than they
    /// have waiters.
    fn namespaces(&self) -> Value {
        let mut namespaces = init::namespaces();
        namespaces["doc"] = json!({"pattern": "pub-sub", "durable": true});
        for (copy, original) in [("few", "doc"), ("fewjobs", "jobs")] {
            namespaces[copy] = namespaces[original].clone();
            namespaces[copy]["maxChannels"] = (LIMITED_WAITERS + 1).into();
        }
        namespaces["timed"] = json!({"pattern": "pub-sub", "durable": true});
        namespaces["timedjobs"] = namespaces["jobs"].clone();
        let timed = ["timed", "timedjobs", "room", "user", "stream"];
        for name in &timed[..if self.is_unedited { 2 } else { timed.len() }] {
            namespaces[name]["timeout"] = format!("{}ms", self.timeout / MILLI).into();
        }
        if self.is_relays {
            let all = namespaces.as_object_mut().unwrap();
            all.retain(|_, namespace| namespace["pattern"] == "pub-sub");
            for namespace in all.values_mut().filter_map(Value::as_object_mut) {
                namespace.retain(|key, _| key != "durable" && key != "maxStorage");
            }
        }
        namespaces
    }
}

/// Adds the user's description to the failure of a script.
fn user<'a>(stage: &'a Stage, what: String, script: impl Future<Output = Result<(), String>> + 'a) -> Script<'a> {
    Box::pin(async move {
        stage.sleep_until(stage.now() + stage.below(200 * MILLI)).await;
        script.await.map_err(|reason| format!("{what}: {reason}"))
    })
}

fn waiting_user<'a>(stage: &'a Stage, setup: &'a Setup, namespace: &str, number: usize) -> Script<'a> {
    let is_queue = namespace.ends_with("jobs");
    let kind = match namespace {
        _ if is_queue => stage.pick(&Kind::WORKERS),
        "room" | "doc" if stage.below(5) == 0 => Kind::Publisher,
        _ => stage.pick(&Kind::READERS),
    };
    let has_message = !is_queue && !namespace.starts_with("few") && stage.below(3) == 0;
    let channel = format!("{namespace}:waiting-{number}");
    let what = format!("{kind:?} on {channel}");
    user(stage, what, async move { scripts::wait(stage, setup, kind, &channel, has_message).await })
}

fn returning_user<'a>(stage: &'a Stage, setup: &'a Setup, number: usize) -> Script<'a> {
    let reader = Return::Reader(stage.pick(&Kind::READERS));
    let ways = [Return::Post, Return::Post, Return::Multiplexed, reader, Return::ById, Return::Unnamed];
    // Each relay has its own ids.
    let how = stage.pick(&ways[..if setup.is_relays { 4 } else { ways.len() }]);
    let channel = format!("{}:returning-{number}", stage.pick(&["room", "user", "timed"]));
    let what = format!("{how:?} on {channel}");
    user(stage, what, async move { scripts::return_at_expiry(stage, setup, how, &channel).await })
}

fn users<'a>(stage: &'a Stage, setup: &'a Setup, evictions: &'a Cell<usize>) -> Vec<Script<'a>> {
    let mut namespaces = vec!["room", "user", "doc", "doc"];
    // The timeout of `stream` ends its readers' wait, except on relays.
    namespaces.extend((setup.is_unedited || setup.is_relays).then_some("stream"));
    namespaces.extend(if setup.is_relays { [].as_slice() } else { &["jobs", "timedjobs"] });
    namespaces.extend(setup.limited_namespaces().repeat(LIMITED_WAITERS));
    let waiting = namespaces.iter().enumerate().map(|(number, name)| waiting_user(stage, setup, name, number));
    let mut users: Vec<_> = waiting.chain((0..6).map(|number| returning_user(stage, setup, number))).collect();
    let limited = LIMITED_WAITERS * setup.limited_namespaces().len();
    users.push(user(stage, "the crowd".to_owned(), scripts::crowd(stage, setup, limited, evictions)));
    if !setup.is_unedited && !setup.is_relays {
        let kind = stage.pick(&Kind::READERS);
        let script = scripts::read_abandoned_stream(stage, setup, kind, "stream:ada:abandoned");
        users.push(user(stage, format!("{kind:?} on an abandoned stream"), script));
    }
    users
}

/// Runs one seed. Returns how many channels were created at a limit, each of which needed an eviction.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<usize, String> {
    let (is_unedited, deployment) = (seed.is_multiple_of(UNEDITED_INTERVAL), seed % 3);
    let timeout = if is_unedited { 10 * MINUTE } else { 2 * SECOND };
    let setup = Setup { is_relays: deployment == 2, is_unedited, timeout, started: Cell::new(0) };
    let mut settings = settings::variables(&setup.namespaces(), setup.is_relays);
    settings.extend((!setup.is_relays).then(|| "WRS_DATA_DIR=data".to_owned()));
    let root = Random::new(seed);
    let (name, servers): (_, Box<dyn Servers>) = match deployment {
        0 => ("a node", Box::new(start_nodes(1, &settings, seed)?)),
        1 => ("a cluster", Box::new(start_nodes(3, &settings, seed)?)),
        _ => ("relays", Box::new(Relays::start(2, redis::Kind::Single, 0, settings, root.branch(12)))),
    };
    let stage = Stage::new(servers, root.branch(11));
    let evictions = Cell::new(0);
    let result = Scheduler::new(&stage).run(users(&stage, &setup, &evictions));
    result.map_err(|reason| format!("seed {seed} on {name} at {:.3} s: {reason}", stage.now() as f64 / 1e9))?;
    Ok(evictions.get())
}
