//! Heal the fault, but keep the load: at a load and latency that worked before, every consumer soon gets each new message again.
//!
//! A seed selects a deployment, a channel in a namespace of `wrs init`, its consumers and one fault. The publisher keeps its rate
//! before, during and after the fault. A consumer is *well* once each message of a whole window has reached it in time, without a gap.
//! All must be well before the fault, and again within a deadline after it.
//!
//! | Module | Contents |
//! |---|---|
//! | `plan`, `setup` | What a seed selects, and its servers and channel |
//! | `clients` | The publisher, and the consumers that connect to a server |
//! | `endpoint` | What all endpoints share, and the check of each pushed task's attempts and backoff |
//! | `webhooks` | The endpoints of a plan's webhooks, and the checks of `Retry-After` and of probes |
//! | `progress` | Whether each consumer gets its messages in time |
//! | `situations`, `pushes` | A queue's webhook against endpoints that fail in typical ways, with targets for delays and dead letters |
//! | `bursts` | Counts the round trips of many publishes on the same servers, without a fault |
//! | `replay` | Without a fault: the round trips in which a returning user catches up on many channels |

mod bursts;
mod clients;
mod endpoint;
mod plan;
mod progress;
mod pushes;
mod replay;
mod setup;
mod situations;
mod webhooks;

use std::cell::{RefCell, RefMut};

use crate::sim::shared::connection::API_TOKEN;
use crate::sim::stage::{Check, Scheduler, Stage, ensure, http_request, servers};
use crate::sim::{MILLI, SECOND};
pub use bursts::Bursts;
use clients::Client;
pub use plan::{Consumer, Deployment, Fault, Plan};
use plan::{Failure, QUEUE};
use progress::Progress;
pub use pushes::run_situation;
pub use replay::{ReplayCost, replay_costs};
pub use situations::SITUATIONS;
use webhooks::{FAILING_TASK, Webhooks};

/// The interval of the checks, and the unit of the plans' latencies and rates.
const TICK: u64 = 50 * MILLI;
/// How long an endpoint or a worker takes for a request, and how long a polling client takes between two.
const WORK: u64 = 100 * MILLI;
/// All consumers must be well this long after a fault has ended.
const DEADLINE: u64 = 60 * SECOND;
/// After this long, the backoff of tasks that always fail leaves the others time to catch up.
const FAILING_TASKS_DEADLINE: u64 = 600 * SECOND;
const HOUR: u64 = 3_600 * SECOND;

/// What the scripts of a run share.
struct Run {
    plan: Plan,
    stage: Stage,
    progress: RefCell<Progress>,
}

/// The result of a seed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// What the seed has selected.
    pub plan: Plan,
    /// The number of gaps that the consumers got.
    pub gaps: u64,
    /// The nanoseconds from the end of the fault until all consumers were well.
    pub recovery: u64,
}

/// Runs one seed.
///
/// # Errors
/// Describes the check that has failed.
pub fn run(seed: u64) -> Result<Report, String> {
    let plan = Plan::of(seed);
    wrs_storage::steps::set_small(plan.has_small_pages);
    let result = setup::start(seed, &plan).map_err(|why| format!("seed {seed}: {why}")).and_then(|stage| {
        let run = Run { plan: plan.clone(), stage, progress: RefCell::new(Progress::new(&plan)) };
        run.simulate().map_err(|why| run.stage.describe_failure(seed, &why))
    });
    wrs_storage::steps::set_small(false);
    result.map_err(|why| format!("{why}, with {plan:?}"))
}

impl Run {
    fn progress(&self) -> RefMut<'_, Progress> {
        self.progress.borrow_mut()
    }

    fn simulate(&self) -> Check<Report> {
        let Run { plan, stage, .. } = self;
        let clients: Vec<_> = (0..plan.consumers.len()).filter_map(|index| Client::new(self, index)).collect();
        let webhooks = RefCell::new(Webhooks::new(self));
        let mut scheduler = Scheduler::new(stage);
        scheduler.spawn(endpoint::serve(stage, &webhooks));
        let publisher = scheduler.spawn(clients::publish(self));
        let consumers: Vec<_> = clients.iter().map(|client| scheduler.spawn(client.consume())).collect();
        scheduler.finish(self.wait_until_well()).map_err(|why| format!("before the fault, {why}"))?;
        match plan.fault {
            Fault::Outage(failure, span) => {
                consumers.into_iter().for_each(|consumer| scheduler.cancel(consumer));
                webhooks.borrow_mut().fail(failure, span);
                scheduler.run_for(span)?;
                clients.iter().for_each(|client| _ = scheduler.spawn(client.consume()));
            }
            Fault::Burst => scheduler.finish(self.burst("filler", if plan.channel == QUEUE { 30 } else { 150 }))?,
            Fault::FailingTasks => scheduler.finish(self.burst(FAILING_TASK, 20))?,
            Fault::Pause(span) => {
                stage.fail(plan.deployment.servers() - 1, servers::Failure::Freeze, span);
                scheduler.run_for(span)?;
            }
            Fault::TwoOutages => {
                scheduler.cancel(publisher);
                scheduler.finish(self.two_outages(&webhooks))?;
                scheduler.spawn(clients::publish(self));
            }
        }
        let healed = stage.now();
        scheduler.finish(self.wait_until_well())?;
        let recovery = stage.now() - healed;
        while self.progress().awaits_messages(stage.now(), healed, healed)? {
            scheduler.run_for(SECOND)?;
        }
        webhooks.borrow().check_probes()?;
        Ok(Report { plan: plan.clone(), gaps: self.progress().finish()?, recovery })
    }

    async fn burst(&self, text: &str, count: usize) -> Check {
        let line = format!("POST /channels/{}/messages", self.plan.channel);
        let body = vec![text; count].join("\n");
        let request = http_request(&line, API_TOKEN, "Content-Type: application/x-ndjson\r\n", &body);
        let end = self.stage.now() + SECOND;
        let response = self.stage.exchange(0, request).response(SECOND).await;
        ensure!(response.status == 200, "the burst got {response:?}");
        self.stage.sleep_until(end).await;
        Ok(())
    }

    /// The channel gets only one message in each. The first outage lasts until that message has expired.
    async fn two_outages(&self, webhooks: &RefCell<Webhooks<'_>>) -> Check {
        let Run { plan, stage, .. } = self;
        stage.sleep(SECOND).await;
        for (span, quiet_hours) in [(400 * SECOND, 25), (700 * SECOND, 0)] {
            webhooks.borrow_mut().fail(Failure::Status(503), span);
            setup::request(stage, &format!("POST /channels/{}/messages", plan.channel), "filler").await?;
            stage.sleep(span).await;
            for _ in 0..quiet_hours {
                // The idle node runs only once an hour, because its timers take too long to simulate.
                stage.fail(0, servers::Failure::Freeze, HOUR);
                stage.sleep(HOUR + SECOND).await;
            }
        }
        // Permitted by docs/webhooks.md#retries: the next attempt can follow after five minutes.
        stage.sleep(400 * SECOND).await;
        Ok(())
    }

    async fn wait_until_well(&self) -> Check {
        let Run { plan, stage, .. } = self;
        let (start, has_failing_tasks) = (stage.now(), plan.fault == Fault::FailingTasks);
        let deadline = if has_failing_tasks {
            // Permitted by docs/spec/queues.md#when-the-endpoint-fails: failing tasks delay the others whenever they return.
            FAILING_TASKS_DEADLINE
        } else if plan.padding > 0 {
            // Subscribers have no retry delays to wait for, and a heavy load is expensive to simulate.
            DEADLINE / 4
        } else {
            DEADLINE
        };
        self.progress().start_window(start);
        loop {
            let Some(trouble) = self.progress().trouble(stage.now()) else { return Ok(()) };
            ensure!(stage.now() <= start + deadline, "{trouble}");
            // Each of the other tasks must still meet the usual deadline.
            if has_failing_tasks && (stage.now() - start).is_multiple_of(SECOND) {
                self.progress().awaits_messages(stage.now(), u64::MAX, start)?;
            }
            stage.sleep(TICK).await;
        }
    }
}
