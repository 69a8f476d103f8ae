//! Nodes stop and crash while rooms in memory have messages that wait for a durable feed and for a webhook.
//!
//! A clean stop loses none of them and causes no gap record, and neither does a crash that the rooms survive. After any other end, the
//! feed gets a gap record. That includes a crash just after the first receipt of a new feed, or of nodes that have just started.

use std::cell::RefCell;
use std::collections::BTreeSet;

use serde_json::{Value, json};
use wrs_core::host::UrlResponse;

use super::servers::start_nodes;
use crate::sim::shared::differential::settings;
use crate::sim::stage::servers::Failure;
use crate::sim::stage::{Check, Scheduler, Stage, ensure, text};
use crate::sim::{MILLI, Random, SECOND};

const ROOMS: u64 = 6;
const BURST: usize = 30;
/// More than `WRS_DRAIN_TIMEOUT`.
const PATIENCE: u64 = 15 * SECOND;
/// A cluster has replicated its histories, and the feed has caught up, after this time.
const CALM: u64 = 4 * SECOND;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    StopAll,
    StopOne,
    KillAll,
    KillOne,
    /// The disks hang for longer than the stop may take.
    StopAllWithoutDisks,
}

struct Run<'a> {
    stage: &'a Stage,
    /// The messages that the webhook of the first room has got.
    delivered: &'a RefCell<BTreeSet<String>>,
    /// The feed's last cursor.
    cursor: String,
    /// Whether the rooms have no namespace with a history.
    is_explicit: bool,
}

impl Run<'_> {
    /// Publishes a burst, and ends the nodes in its middle. Returns the confirmed messages with their rooms.
    async fn publish_and_end(&self, end: End, victims: &[usize]) -> Check<Vec<(u64, String)>> {
        let stage = self.stage;
        if end == End::StopAllWithoutDisks {
            victims.iter().for_each(|node| stage.fail(*node, Failure::HangStorage, PATIENCE));
        }
        let (mut sent, spread) = (Vec::new(), stage.pick(&[MILLI / 10, MILLI, 5 * MILLI]));
        for number in 0..BURST {
            if number == BURST * 2 / 3 {
                let is_kill = matches!(end, End::KillAll | End::KillOne);
                victims
                    .iter()
                    .for_each(|node| stage.fail(*node, if is_kill { Failure::Kill } else { Failure::Stop }, 0));
            }
            let (room, message) = (stage.below(ROOMS), format!("{number} at {}", stage.now()));
            let exchange = stage.manage(stage.any_server(), &format!("POST /channels/room:{room}/messages"), &message);
            sent.push((exchange, room, message));
            stage.sleep(stage.below(spread)).await;
        }
        let mut confirmed = Vec::new();
        for (exchange, room, message) in sent {
            confirmed.extend((exchange.response(PATIENCE).await.status == 200).then_some((room, message)));
        }
        let has_exited = async || {
            let running = victims.iter().find(|node| !stage.servers().has_exited(**node));
            Ok(running.map_or(Ok(()), |node| Err(format!("node {node} does not exit"))))
        };
        stage.eventually(stage.now() + PATIENCE, has_exited).await?;
        Ok(confirmed)
    }

    async fn new_records(&mut self) -> Check<Vec<Value>> {
        let line = format!("GET /channels/feed:app/messages?since={}&limit=1000&wait=0", self.cursor);
        let page = self.stage.call(&line, "").await?;
        self.cursor = text(&page["cursor"]);
        Ok(page["data"].as_array().cloned().unwrap_or_default())
    }

    async fn round(&mut self, end: End) -> Check {
        let stage = self.stage;
        let nodes = stage.servers().count();
        if self.is_explicit {
            // A node learns of such sources from their messages.
            for room in 0..ROOMS {
                stage.call(&format!("POST /channels/room:{room}/messages"), "first").await?;
            }
            stage.sleep(SECOND).await;
        }
        let is_one = matches!(end, End::StopOne | End::KillOne);
        let victims = if is_one { vec![stage.any_server()] } else { (0..nodes).collect() };
        let confirmed = self.publish_and_end(end, &victims).await?;
        stage.sleep(if end == End::StopAllWithoutDisks { PATIENCE } else { stage.pick(&[0, CALM]) }).await;
        stage.heal_cluster().await?;
        stage.sleep(CALM).await;

        let records = self.new_records().await?;
        let gaps: Vec<_> = records.iter().filter(|record| record["name"] == "wrs.feed.gap").collect();
        if matches!(end, End::KillAll | End::StopAllWithoutDisks) || end == End::KillOne && nodes == 1 {
            // Permitted by docs/spec/channels.md#when-a-node-stops-or-fails: nodes that start together can each write the record.
            ensure!((1..=nodes).contains(&gaps.len()), "after {end:?}, the feed has the gaps {gaps:?}");
            let is_general = |gap: &&Value| gap["source"].is_null() && gap["data"] == r#"{"lost":null}"#;
            ensure!(gaps.iter().all(is_general), "after {end:?}, the feed has the gaps {gaps:?}");
            return Ok(());
        }
        ensure!(gaps.is_empty(), "after {end:?}, the feed has the gaps {gaps:?}");
        for (room, message) in confirmed {
            ensure!(
                records.iter().any(|record| record["data"] == message),
                "after {end:?}, the feed lacks {message:?}"
            );
            ensure!(
                room > 0 || self.delivered.borrow().contains(&message),
                "after {end:?}, the webhook lacks {message:?}"
            );
        }
        Ok(())
    }

    /// Kills all nodes as soon as one has confirmed a message.
    async fn crash_after_first_receipt(&mut self) -> Check {
        let stage = self.stage;
        let deadline = stage.now() + PATIENCE;
        let publish = || stage.manage(stage.any_server(), "POST /channels/room:1/messages", "first");
        while publish().response(PATIENCE).await.status != 200 {
            ensure!(stage.now() < deadline, "no message is confirmed");
            stage.sleep(MILLI / 10).await;
        }
        let nodes = stage.servers().count();
        (0..nodes).for_each(|node| stage.fail(node, Failure::Kill, 0));
        stage.heal_cluster().await?;
        stage.sleep(CALM).await;
        let records = self.new_records().await?;
        let is_reported = records.iter().any(|record| record["name"] == "wrs.feed.gap" || record["data"] == "first");
        ensure!(is_reported, "the feed has neither the first message nor a gap record");
        Ok(())
    }

    /// Stops all nodes, and starts them without waiting until they are ready.
    async fn restart_all(&self) -> Check {
        let (stage, nodes) = (self.stage, 0..self.stage.servers().count());
        nodes.clone().for_each(|node| stage.fail(node, Failure::Stop, 0));
        stage.sleep(PATIENCE).await;
        ensure!(nodes.into_iter().all(|node| stage.servers().has_exited(node)), "a node does not exit");
        stage.servers().heal();
        Ok(())
    }

    async fn run(&mut self) -> Check {
        let stage = self.stage;
        for room in 0..ROOMS {
            let settings = json!({"pattern": "pub-sub", "history": {"ttl": "1h"}, "timeout": "1d"});
            stage.call(&format!("PUT /channels/room:{room}"), &settings.to_string()).await?;
        }
        let history = json!({"size": 10_000, "ttl": "1d"});
        let feed = json!({"pattern": "pub-sub", "durable": true, "history": history, "feed": {"channels": ["room:*"]}});
        stage.call("PUT /channels/feed:app", &feed.to_string()).await?;
        self.crash_after_first_receipt().await?;
        self.restart_all().await?;
        self.crash_after_first_receipt().await?;
        let webhook = json!({"url": "http://backend.example/", "verify": false, "format": "raw"});
        stage.call("POST /channels/room:0/hooks", &webhook.to_string()).await?;
        stage.sleep(CALM).await;
        let ends = [End::StopAll, End::StopOne, End::KillAll, End::KillOne, End::StopAllWithoutDisks];
        // The last one shows that a gap is not reported again.
        for end in [End::StopAll, stage.pick(&ends), stage.pick(&ends), End::StopAll] {
            self.round(end).await?;
        }
        Ok(())
    }
}

async fn serve_webhook(stage: &Stage, delivered: &RefCell<BTreeSet<String>>) -> Check {
    loop {
        stage.servers().serve_calls(&mut |request| {
            delivered.borrow_mut().insert(String::from_utf8_lossy(&request.bytes[1..].concat()).into_owned());
            Ok(UrlResponse { status: 204, ..UrlResponse::default() })
        });
        stage.sleep(20 * MILLI).await;
    }
}

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<(), String> {
    let is_explicit = seed % 4 >= 2;
    let namespaces = if is_explicit { json!({}) } else { json!({"room": {"pattern": "pub-sub", "history": true}}) };
    let mut variables = settings::variables_without_quotas(&namespaces);
    variables.push("WRS_DATA_DIR=data".to_owned());
    let world = start_nodes(if seed.is_multiple_of(2) { 1 } else { 3 }, &variables, seed)?;
    let (stage, delivered) = (Stage::new(Box::new(world), Random::new(seed).branch(11)), RefCell::default());
    let mut run = Run { stage: &stage, delivered: &delivered, cursor: "all".to_owned(), is_explicit };
    let mut scheduler = Scheduler::new(&stage);
    scheduler.spawn(serve_webhook(&stage, &delivered));
    scheduler.finish(run.run()).map_err(|reason| stage.describe_failure(seed, &reason))
}
