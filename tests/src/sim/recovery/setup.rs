//! Starts the servers of a plan with the configuration that `wrs init` writes, and creates its channel and its webhooks.

use serde_json::json;

use super::DEADLINE;
use super::plan::{Consumer, Deployment, FEED, Fault, Plan, QUEUE};
use crate::kit::node::START;
use crate::kit::{init, jwt};
use crate::sim::cluster::servers::start_distant_nodes;
use crate::sim::shared::connection::SECRET;
use crate::sim::shared::differential::settings;
use crate::sim::shared::redis::Kind;
use crate::sim::stage::servers::Servers;
use crate::sim::stage::{Check, Relays, Scheduler, Stage, ensure};
use crate::sim::{MILLI, Random};
use wrs_core::unstable::settings::PROTOCOL;

pub(super) fn start(seed: u64, plan: &Plan) -> Check<Stage> {
    let (root, count) = (Random::new(seed), plan.deployment.servers());
    let servers: Box<dyn Servers> = if plan.deployment == Deployment::Relays {
        Box::new(Relays::start(count, Kind::Single, plan.latency / MILLI, variables(plan), root.branch(12)))
    } else {
        Box::new(start_distant_nodes(count, &variables(plan), plan.latency, PROTOCOL, seed)?)
    };
    let stage = Stage::new(servers, root.branch(13));
    Scheduler::new(&stage).finish(create_channel(&stage, plan))?;
    Ok(stage)
}

/// The variables of each server, in the form `NAME=value`.
fn variables(plan: &Plan) -> Vec<String> {
    let (mut namespaces, is_shared) = (init::namespaces(), plan.deployment == Deployment::Relays);
    let stream = namespaces["stream"].as_object_mut().unwrap();
    // Its default would take 10,000 messages to cause a gap.
    stream.insert("history".into(), json!({"size": 100}));
    stream.retain(|field, _| !is_shared || !matches!(field.as_str(), "durable" | "maxStorage"));
    if plan.consumers.contains(&Consumer::Wildcard) {
        namespaces[plan.namespace()]["wildcards"] = true.into();
    }
    [settings::variables(&namespaces, is_shared), vec!["WRS_DATA_DIR=data".into()]].concat()
}

async fn create_channel(stage: &Stage, plan: &Plan) -> Check {
    request(stage, &format!("POST /channels/{}/messages", plan.channel), "first").await?;
    if plan.fault == Fault::TwoOutages {
        // The first outage must end without a success, so its task has to die in it.
        let change = if plan.channel == QUEUE { json!({"queue": {"attempts": 2}}) } else { json!({"timeout": -1}) };
        request(stage, &format!("PATCH /channels/{}", plan.channel), &change.to_string()).await?;
    }
    if plan.consumers.iter().any(|consumer| plan.channel_of(*consumer) == FEED) {
        let feed = json!({"pattern": "pub-sub", "history": true, "feed": {"channels": [plan.channel]}});
        request(stage, &format!("PUT /channels/{FEED}"), &feed.to_string()).await?;
    }
    for (index, consumer) in plan.consumers.iter().enumerate() {
        if let Some(mut webhook) = consumer.webhook() {
            (webhook["url"], webhook["verify"]) = (format!("http://{index}.example/").into(), false.into());
            request(stage, &format!("POST /channels/{}/hooks", plan.channel_of(*consumer)), &webhook.to_string())
                .await?;
        }
    }
    Ok(())
}

/// Repeats a request of the backend while the servers are not ready for it.
pub(super) async fn request(stage: &Stage, line: &str, body: &str) -> Check {
    let attempt = async || {
        let response = stage.manage(0, line, body).response(DEADLINE).await;
        let failure = format!("{line} got {response:?}");
        // Permitted by docs/errors.md#status-codes: a server that is not ready responds with 503.
        ensure!(matches!(response.status, 200..300 | 503), "{failure}");
        Ok(if response.status == 503 { Err(failure) } else { Ok(()) })
    };
    stage.eventually(stage.now() + DEADLINE, attempt).await
}

/// The token of a user who may read the channels of every plan, apart from queues and feeds.
pub(super) fn user_token() -> String {
    jwt::sign(SECRET, &json!({"sub": "ada", "iat": START, "exp": START + 3_600}))
}

/// Runs a script, and returns how many round trips fit into its time.
pub(super) fn count_round_trips(stage: &Stage, latency: u64, script: impl Future<Output = Check>) -> Check<u64> {
    let (start, mut scheduler) = (stage.now(), Scheduler::new(stage));
    // Relays run in steps, which end at the scripts' timers. A long step would look like a round trip.
    scheduler.spawn(async {
        loop {
            stage.sleep(latency / 5).await;
        }
    });
    scheduler.finish(script)?;
    Ok((stage.now() - start).div_ceil(2 * latency))
}
