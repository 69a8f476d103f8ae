//! Heal the fault, but keep the load: at a load and latency that worked before, every consumer soon gets each new message again.
//!
//! A seed selects a deployment, a channel in a namespace of `wrs init`, its consumers and one fault. The publisher keeps its rate
//! before, during and after the fault. A consumer is *well* once each message of a whole window has reached it in time, without a gap.
//! All must be well before the fault, and again within a deadline after it.
//!
//! | Module | Contents |
//! |---|---|
//! | `plan` | What a seed selects |
//! | `servers`, `settings` | The node of `kit`, the cluster of `cluster_sim` or the relays of `shared_sim`, and their configuration |
//! | `connection`, `clients` | The publisher, and the consumers that connect to a server |
//! | `endpoint` | The endpoints of webhooks, and the checks of `Retry-After` and of probes |
//! | `attempts` | The check of each pushed task's attempts and backoff |
//! | `situations`, `pushes` | A queue's webhook against endpoints that fail in typical ways, with targets for delays and dead letters |
//! | `bursts` | Counts the round trips of many publishes on the same servers, without a fault |
//! | `ledger` | What was published, and what each consumer has received |
//! | `replay` | Without a fault: the round trips in which a returning user catches up on many channels |
//!
//! Times are in milliseconds.

mod attempts;
mod bursts;
mod clients;
mod connection;
mod endpoint;
mod ledger;
mod plan;
mod pushes;
mod replay;
mod servers;
mod settings;
mod situations;

use serde_json::json;

use crate::kit::client::Piece;
pub use bursts::Bursts;
use clients::{Client, Publisher};
use connection::Connection;
use endpoint::Endpoints;
use ledger::Ledger;
pub use plan::{Consumer, Deployment, Fault, Plan};
use plan::{FEED, Failure, QUEUE};
pub use pushes::run_situation;
pub use replay::{ReplayCost, replay_costs};
use servers::Servers;
pub use situations::SITUATIONS;

/// The interval at which clients and endpoints act.
const TICK: u64 = 50;
/// How long an endpoint or a worker takes for a request, and how long a polling client takes between two.
const WORK: u64 = 100;
/// All consumers must be well this long after a fault has ended.
const DEADLINE: u64 = 60_000;
/// After this long, the backoff of tasks that always fail leaves the others time to catch up.
const FAILING_TASKS_DEADLINE: u64 = 600 * SECOND;
const SECOND: u64 = 1_000;
const HOUR: u64 = 3_600 * SECOND;

struct Run {
    plan: Plan,
    servers: Servers,
    ledger: Ledger,
    publisher: Publisher,
    clients: Vec<Client>,
    endpoints: Endpoints,
}

/// The result of a seed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// What the seed has selected.
    pub plan: Plan,
    /// The number of gaps that the consumers got.
    pub gaps: u64,
    /// The time from the end of the fault until all consumers were well.
    pub recovery: u64,
}

/// Runs one seed.
///
/// # Errors
/// Describes the check that has failed.
pub fn run(seed: u64) -> Result<Report, String> {
    let plan = Plan::of(seed);
    let describe = |why| format!("seed {seed}: {why}, with {plan:?}");
    wrs_storage::steps::set_small(plan.has_small_pages);
    let result = Run::start(seed, plan.clone()).and_then(|mut run| {
        let recovery = run.simulate().map_err(|why| format!("{why} at {} ms", run.servers.now()))?;
        Ok(Report { plan: run.plan, gaps: run.ledger.gaps(), recovery })
    });
    wrs_storage::steps::set_small(false);
    result.map_err(describe)
}

impl Run {
    fn start(seed: u64, plan: Plan) -> Result<Run, String> {
        let servers = Servers::start(seed, &plan)?;
        let (ledger, endpoints) = (Ledger::new(&plan), Endpoints::new(&plan));
        let mut run = Run { publisher: Publisher::new(&plan), clients: Vec::new(), plan, servers, ledger, endpoints };
        let channel = format!("/channels/{}", run.plan.channel);
        run.request(&format!("POST {channel}/messages"), "first")?;
        if run.plan.fault == Fault::TwoOutages {
            // The first outage must end without a success, so its task has to die in it.
            let is_queue = run.plan.channel == QUEUE;
            let change = if is_queue { json!({"queue": {"attempts": 2}}) } else { json!({"timeout": -1}) };
            run.request(&format!("PATCH {channel}"), &change.to_string())?;
        }
        if run.plan.consumers.iter().any(|consumer| matches!(consumer, Consumer::Feed | Consumer::FeedWebhook)) {
            let feed = json!({"pattern": "pub-sub", "history": true, "feed": {"channels": [run.plan.channel]}});
            run.request(&format!("PUT /channels/{FEED}"), &feed.to_string())?;
        }
        for (index, consumer) in run.plan.consumers.clone().into_iter().enumerate() {
            let Some(mut webhook) = consumer.webhook() else {
                run.clients.push(Client::new(&run.plan, index));
                continue;
            };
            (webhook["url"], webhook["verify"]) = (format!("http://{index}.example/").into(), false.into());
            let channel = if consumer == Consumer::FeedWebhook { FEED } else { run.plan.channel };
            run.request(&format!("POST /channels/{channel}/hooks"), &webhook.to_string())?;
        }
        Ok(run)
    }

    /// Repeats a request of the backend while the servers are not ready for it.
    fn request(&mut self, line: &str, body: &str) -> Result<(), String> {
        let (mut connection, deadline) = (None, self.servers.now() + DEADLINE);
        while self.servers.now() < deadline {
            if connection.is_none() {
                connection = Connection::open(&mut self.servers, 0);
                connection.iter().for_each(|connection| connection.request(&mut self.servers, line, body));
            }
            self.servers.advance(TICK)?;
            let pieces = connection.as_mut().map(|connection| connection.pieces(&mut self.servers));
            let Some(Piece::Response(response)) = pieces.unwrap_or_default().pop() else { continue };
            connection.take().into_iter().for_each(|connection| connection.close(&mut self.servers));
            match response.status {
                200..300 => return Ok(()),
                // Permitted by docs/errors.md#status-codes: a server that is not ready responds with 503.
                503 => {}
                status => return Err(format!("{line} got {status}: {}", response.body.escape_ascii())),
            }
        }
        Err(format!("{line} has not succeeded"))
    }

    /// Returns how long the recovery has taken.
    fn simulate(&mut self) -> Result<u64, String> {
        self.run_until_well().map_err(|why| format!("before the fault, {why}"))?;
        match self.plan.fault {
            Fault::Outage(failure, span) => self.outage(failure, span, TICK)?,
            Fault::Burst => self.burst(&vec!["filler"; if self.plan.channel == QUEUE { 30 } else { 150 }])?,
            Fault::FailingTasks => self.burst(&[endpoint::FAILING_TASK; 20])?,
            Fault::Pause(span) => {
                self.servers.pause(self.plan.deployment.servers() - 1, span);
                self.run_for(span, TICK)?;
            }
            Fault::TwoOutages => self.two_outages()?,
        }
        let healed = self.servers.now();
        self.run_until_well()?;
        let well = self.servers.now();
        while self.ledger.awaits_messages(self.servers.now(), healed, healed)? {
            self.run_for(SECOND, TICK)?;
        }
        self.endpoints.check_probes()?;
        Ok(well - healed)
    }

    fn burst(&mut self, messages: &[&str]) -> Result<(), String> {
        let line = format!("POST /channels/{}/messages", self.plan.channel);
        let connection = Connection::open(&mut self.servers, 0).ok_or("the first server refuses connections")?;
        connection.request(&mut self.servers, &line, &messages.join("\n"));
        self.run_for(SECOND, TICK)
    }

    /// Clients cannot reach the servers, and endpoints fail.
    fn outage(&mut self, failure: Failure, span: u64, tick: u64) -> Result<(), String> {
        self.clients.iter_mut().for_each(|client| client.go_offline(&mut self.servers, span));
        self.endpoints.fail(self.servers.now(), failure, span);
        self.run_for(span, tick)
    }

    /// The channel gets only one message in each. The first outage lasts until that message has expired.
    fn two_outages(&mut self) -> Result<(), String> {
        self.publisher.is_paused = true;
        self.run_for(SECOND, TICK)?;
        for (span, tick, quiet) in [(400 * SECOND, 10 * SECOND, 25 * HOUR), (700 * SECOND, 10 * SECOND, 0)] {
            self.endpoints.fail(self.servers.now(), Failure::Status(503), span);
            self.request(&format!("POST /channels/{}/messages", self.plan.channel), "filler")?;
            self.run_for(span, tick)?;
            self.run_for(quiet, HOUR)?;
        }
        // Permitted by docs/webhooks.md#retries: the next attempt can follow after five minutes.
        self.run_for(400 * SECOND, 10 * SECOND)?;
        self.publisher.is_paused = false;
        Ok(())
    }

    fn run_for(&mut self, span: u64, tick: u64) -> Result<(), String> {
        (0..span / tick).try_for_each(|_| self.step(tick))
    }

    fn run_until_well(&mut self) -> Result<(), String> {
        let (start, has_failing_tasks) = (self.servers.now(), self.plan.fault == Fault::FailingTasks);
        let deadline = if has_failing_tasks {
            // Permitted by docs/spec/queues.md#when-the-endpoint-fails: failing tasks delay the others whenever they return.
            FAILING_TASKS_DEADLINE
        } else if self.plan.padding > 0 {
            // Subscribers have no retry delays to wait for, and a heavy load is expensive to simulate.
            DEADLINE / 4
        } else {
            DEADLINE
        };
        self.ledger.start_window(start);
        while let Some(trouble) = self.ledger.trouble(self.servers.now()) {
            if self.servers.now() > start + deadline {
                return Err(trouble.to_owned());
            }
            // Each of the other tasks must still meet the usual deadline.
            if has_failing_tasks && self.servers.now().is_multiple_of(SECOND) {
                self.ledger.awaits_messages(self.servers.now(), u64::MAX, start)?;
            }
            self.step(TICK)?;
        }
        Ok(())
    }

    fn step(&mut self, millis: u64) -> Result<(), String> {
        let Run { servers, ledger, .. } = self;
        self.publisher.step(servers, ledger)?;
        self.clients.iter_mut().try_for_each(|client| client.step(servers, ledger))?;
        self.endpoints.step(servers, ledger)?;
        servers.advance(millis)
    }
}
