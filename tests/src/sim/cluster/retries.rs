//! Attempts with the same idempotency key that race on one node or on several, on channels without a history.
//!
//! Each message arrives at most once, and it arrives if any attempt was confirmed. A refusal leaves the key unused.

use std::collections::BTreeMap;

use serde_json::json;

use super::servers::start_with_small_limits;
use crate::sim::stage::{Check, Connection, Received, Scheduler, Stage, ensure, http_request, text};
use crate::sim::{MILLI, SECOND};

const MESSAGES: u64 = 12;
const RESPONSE_TIMEOUT: u64 = 15 * SECOND;

struct Channel<'a> {
    stage: &'a Stage,
    id: String,
    token: String,
    /// All attempts without `resent` go to this node, on any of its shards.
    node: usize,
}

impl<'a> Channel<'a> {
    async fn create(stage: &'a Stage, pattern: &str) -> Check<Self> {
        let created = stage.call("POST /channels", &json!({"pattern": pattern, "timeout": -1}).to_string()).await?;
        Ok(Channel {
            stage,
            id: text(&created["data"]["id"]),
            token: text(&created["token"]),
            node: stage.any_server(),
        })
    }

    async fn subscribe(&self) -> Check<Connection<'a>> {
        let socket = self.stage.websocket(&format!("/channels/{}/connect", self.id), &self.token).await?;
        self.stage.sleep(SECOND).await;
        Ok(socket)
    }

    /// Sends several attempts at almost the same time, and abandons some. Returns the statuses of the others.
    async fn race(&self, number: u64, abandons: bool) -> Vec<u16> {
        let stage = self.stage;
        let key = if number.is_multiple_of(2) { format!("~{:022}.{number}.0", 1) } else { format!("own-{number}") };
        let (header, retries_in_four) = (format!("Idempotency-Key: {key}\r\n"), stage.pick(&[0, 2, 3, 4]));
        let (spread, mut attempts) = (stage.pick(&[1, MILLI / 10, 2 * MILLI]), Vec::new());
        for _ in 0..2 + stage.below(3) {
            let (node, resent) =
                if stage.below(4) < retries_in_four { (stage.any_server(), "&resent=5") } else { (self.node, "") };
            let line = format!("POST /channels/{}/messages?keys=strict{resent}", self.id);
            attempts.push(stage.exchange(node, http_request(&line, &self.token, &header, &format!("m{number}"))));
            stage.sleep(stage.below(spread)).await;
            attempts.pop_if(|_| abandons && stage.below(2) == 0);
        }
        let mut statuses = Vec::new();
        for attempt in attempts {
            statuses.push(attempt.response(RESPONSE_TIMEOUT).await.status);
        }
        statuses
    }
}

async fn round(stage: &Stage, pattern: &str) -> Check {
    let channel = Channel::create(stage, pattern).await?;
    let has_workers = pattern == "push-pull";
    for number in (0..MESSAGES / 2).filter(|_| has_workers) {
        let statuses = channel.race(number, false).await;
        ensure!(statuses.iter().all(|status| *status == 503), "without a worker, m{number} got {statuses:?}");
    }

    let mut subscriber = channel.subscribe().await?;
    let mut received: BTreeMap<String, usize> = BTreeMap::new();
    let mut confirmed = Vec::new();
    for number in 0..MESSAGES {
        let abandons = stage.below(2) == 0;
        let statuses = channel.race(number, abandons).await;
        // Permitted by docs/spec/limits.md#keys-without-a-history: `outcome-unknown` if a connection closed before the result.
        let is_expected = |status: &u16| *status == 200 || *status == 409 && abandons && has_workers;
        ensure!(statuses.iter().all(is_expected), "m{number} on {pattern} got {statuses:?}");
        confirmed.extend(statuses.contains(&200).then(|| format!("m{number}")));
    }
    while let Some(Received::Message(message)) = subscriber.next(stage.now() + SECOND).await {
        *received.entry(text(&message)).or_default() += 1;
    }
    ensure!(received.values().all(|count| *count == 1), "{pattern} has repeated a message: {received:?}");
    ensure!(confirmed.iter().all(|text| received.contains_key(text)), "{confirmed:?} are not all in {received:?}");
    Ok(())
}

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<(), String> {
    let stage = start_with_small_limits(seed, &[], false)?;
    let result = Scheduler::new(&stage).finish(async {
        round(&stage, "pub-sub").await?;
        round(&stage, "push-pull").await
    });
    result.map_err(|reason| stage.describe_failure(seed, &reason))
}
