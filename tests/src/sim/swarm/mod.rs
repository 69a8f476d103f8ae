//! The simulation of a whole application, in which all features meet all faults.
//!
//! A seed picks a deployment, and enables each feature and kind of fault with a probability of one half. The channels are used for longer
//! than their timeouts before the first fault, and the load continues throughout. The checks know only what clients see, and when the
//! faults happened. In the end, and without a restart, every channel must work through every server, and then expire.
//! In the second ending, some servers fail for good, and the same must hold through the others.
//!
//! | Module | Contents |
//! |---|---|
//! | `plan`, `coverage` | What a seed picks, and which features have met which faults |
//! | `faults`, `incident`, `timeline` | The faults, and what the manual permits after each |
//! | `lifetime`, `members`, `webhook_records` | The checks of a channel's expiry, presence and webhooks. The stage's ledger checks its messages. |
//! | `channel`, `session` | Requests and connections, whose results go to those checks |
//! | `publishers`, `senders`, `readers`, `workers`, `webhooks`, `feed`, `wildcards`, `bans`, `names` | The users |
//! | `lasting` | The failures of the second ending |
//! | `ending` | The checks after the last fault |

mod bans;
mod channel;
pub mod coverage;
mod ending;
mod faults;
mod feed;
mod incident;
mod lasting;
mod lifetime;
mod members;
mod names;
mod plan;
mod publishers;
mod readers;
mod senders;
mod session;
mod timeline;
mod webhook_records;
mod webhooks;
mod wildcards;
mod workers;

use crate::sim::stage::{Check, Response, Scheduler, Stage};
use crate::sim::{MILLI, Random, SECOND};
use channel::Channel;
use coverage::Pair;
use incident::Needs;
use plan::{Ending, Feature, Plan, Usage};
use timeline::{Round, Timeline};

/// After healing, everything must work again within this time.
const RECOVERY_MAX: u64 = 60 * SECOND;
/// How long a user waits for a response before trying again.
const PATIENCE: u64 = 3 * SECOND;
/// A request or an event takes at most this long between a client and its server.
const TRANSIT_MAX: u64 = 100 * MILLI;

/// What the scripts of a run share.
struct App {
    stage: Stage,
    plan: Plan,
    timeline: Timeline,
    channels: Vec<Channel>,
    feed: Option<feed::Feed>,
    bans: bans::Bans,
    names: names::Names,
}

impl App {
    fn start(seed: u64, ending: Ending) -> Check<App> {
        let root = Random::new(seed);
        let plan = Plan::of(seed, ending);
        let stage = Stage::new(plan.start_servers(seed, root.branch(21))?, root.branch(22));
        stage.trace(|| format!("{plan:?}"));
        let channels = plan.channels.iter().cloned().map(Channel::new).collect();
        let feed = feed::Feed::of(&plan);
        let timeline = Timeline::new(&plan);
        let (bans, names) = Default::default();
        Ok(App { stage, plan, timeline, channels, feed, bans, names })
    }

    /// The servers that have not failed for good.
    fn servers(&self) -> Vec<usize> {
        self.stage.available(self.plan.servers)
    }

    fn has_lost_node(&self) -> bool {
        (0..self.plan.nodes).any(|node| self.stage.is_removed(node))
    }

    /// The channels that still have a server.
    fn served_channels(&self) -> impl Iterator<Item = &Channel> {
        self.channels.iter().filter(|channel| !channel.servers(self).is_empty())
    }

    fn any_node(&self) -> usize {
        self.stage.any_of_first(self.plan.nodes)
    }

    /// Sends a request with the API token. `line` is its method and target.
    async fn manage(&self, server: usize, line: &str, body: &str, patience: u64) -> Response {
        self.stage.manage(server, line, body).response(patience).await
    }

    /// Whether a request has failed, and the manual permits that.
    fn is_excused(&self, server: usize, needs: Needs, response: &Response) -> bool {
        response.has_failed()
            && (self.stage.is_removed(server) || self.timeline.may_fail(server, needs, response.status, &response.span))
    }

    async fn set_up(&self, channel: &Channel) -> Check {
        channel.create(self).await?;
        publishers::publish(self, channel, channel.server(self), 3 * PATIENCE).await?;
        channel.describe(self, channel.server(self)).await?;
        if channel.spec.has(Feature::Webhook) {
            webhooks::add(self, channel, channel.server(self)).await?;
        }
        Ok(())
    }

    fn start_users<'a>(&'a self, scheduler: &mut Scheduler<'a>) {
        for channel in &self.channels {
            if channel.spec.has_send_only_socket {
                scheduler.spawn(senders::send_regularly(self, channel));
            } else {
                scheduler.spawn(publishers::publish_regularly(self, channel));
            }
            scheduler.spawn(channel.audit(self));
            for (number, transport) in channel.spec.consumers.iter().enumerate() {
                if channel.spec.has(Feature::Queue) {
                    scheduler.spawn(workers::work(self, channel, *transport));
                } else {
                    scheduler.spawn(readers::follow(self, channel, number, *transport));
                }
            }
        }
        for namespace in self.plan.namespaces_with(Feature::Wildcard) {
            scheduler.spawn(wildcards::follow(self, namespace));
        }
        if let Some(feed) = &self.feed {
            scheduler.spawn(feed.follow(self));
        }
    }

    /// Starts the requests that race with a fault.
    fn start_races<'a>(&'a self, scheduler: &mut Scheduler<'a>, round: Round) {
        for channel in &self.channels {
            if round.must_survivors_serve(self) && channel.spec.home.is_none() && self.stage.below(2) == 0 {
                scheduler.spawn(publishers::publish_on_survivors(self, channel, round));
            }
            if channel.spec.usage != Usage::Busy {
                continue;
            }
            for _ in 0..4 {
                scheduler.spawn(publishers::race(self, channel, round));
            }
            if channel.spec.has(Feature::Webhook) {
                scheduler.spawn(webhooks::race(self, channel, round));
            }
            if channel.spec.has(Feature::Ban) {
                self.bans.race(self, scheduler, channel, round);
            }
        }
        self.names.race(self, scheduler, round);
    }

    fn play(&self) -> Check<Vec<Pair>> {
        let mut scheduler = Scheduler::new(&self.stage);
        scheduler.spawn(webhooks::serve(self));
        scheduler.run(self.feed.iter().map(|feed| feed.create(self)))?;
        scheduler.run(self.channels.iter().map(|channel| self.set_up(channel)))?;
        self.start_users(&mut scheduler);
        scheduler.run_for(self.plan.longest_timeout())?;
        let mut pairs = Vec::new();
        for fault in &self.plan.faults {
            pairs.extend(coverage::pairs(self, *fault));
            let round = Round::draw(self, *fault);
            self.start_races(&mut scheduler, round);
            scheduler.run([round.run(self)])?;
        }
        if self.plan.ending == Ending::Lasting {
            lasting::fail_for_good(self, &mut scheduler)?;
            lasting::check_changes(self, &mut scheduler)?;
        }
        // A countdown that a fault has shortened needs time to end.
        scheduler.run_for(self.stage.below(self.plan.longest_timeout()))?;
        ending::check_service(self, &mut scheduler)?;
        drop(scheduler);
        ending::check_expiry(self).map(|()| pairs)
    }

    fn check_records(&self) -> Check {
        let mut channels = self.channels.iter().chain(self.feed.as_ref().map(feed::Feed::channel));
        channels.try_for_each(|channel| channel.check(&self.timeline))
    }
}

/// Runs one seed. Returns the features and faults that have met on a channel that was older than its timeout.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<Vec<Pair>, String> {
    run_until(seed, Ending::Healed)
}

/// Runs one seed with the second ending, in which the failed servers stay as they are.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run_with_lasting_failures(seed: u64) -> Result<(), String> {
    run_until(seed, Ending::Lasting).map(drop)
}

fn run_until(seed: u64, ending: Ending) -> Result<Vec<Pair>, String> {
    let app = App::start(seed, ending).map_err(|reason| format!("seed {seed}: {reason}"))?;
    let result = app.play();
    // A loss in the records is usually the cause of a script's failure, but an early end can also leave them incomplete.
    let result = match (app.check_records(), result) {
        (Err(loss), Err(failure)) => Err(format!("{loss}; the run ended with: {failure}")),
        (records, result) => records.and(result),
    };
    result.map_err(|reason| {
        let (deployment, seconds) = (app.plan.deployment, app.stage.now() as f64 / 1e9);
        format!("seed {seed} on {deployment:?} at {seconds:.3} s: {reason} (faults: {})", app.timeline)
    })
}

/// Runs the seed with this index among those in which the shards of five nodes stall in turn, and histories are in memory.
/// Only such a cluster keeps its majority after two evictions, and few seeds have one.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run_with_stalls(index: u64) -> Result<Vec<Pair>, String> {
    let has_stalls = |plan: Plan| {
        let has_history = plan.channels.iter().any(|spec| spec.store == Feature::Memory);
        plan.nodes == 5 && has_history && plan.faults.contains(&plan::Fault::Stalls)
    };
    run((0..).filter(|seed| has_stalls(Plan::of(*seed, Ending::Healed))).nth(index as usize).unwrap())
}
