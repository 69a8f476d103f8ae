//! Closing a stream while messages are published and a node fails.
//!
//! All readers receive the same messages and then the same end. Confirmed messages precede the end, and refused ones are not
//! stored. Once any client has seen the end, a receipt for a close or the error `closed`, the stream stays closed.
//!
//! A run ends by deleting a stream while messages are published, which must leave no publisher paused or without a response.

use serde_json::{Value, json};

use super::checks::frames::check_reconnect_code;
use super::servers::start_with_small_limits;
use crate::sim::stage::ledger::Cursor;
use crate::sim::stage::servers::Failure;
use crate::sim::stage::subscription::{STREAM_END, Subscription, Transport};
use crate::sim::stage::{ABORTED, Check, Exchange, Response, Scheduler, Stage, ensure, http_request, text};
use crate::sim::{MILLI, SECOND};

/// The rounds with a history in memory. Some seeds add one with a durable history.
const ROUNDS: usize = 3;
const READERS: usize = 6;
/// The number of publishes and closes that race in one round.
const RACERS: u64 = 16;
/// How long a request may take. After that, its outcome counts as unknown.
const RESPONSE_TIMEOUT: u64 = 15 * SECOND;
/// How often a reader connects before it must have reached the end.
const CONNECTS_MAX: usize = 4;
/// Every plan allows this size.
const LARGE_MESSAGE_BYTES: usize = 600;

#[derive(PartialEq, Debug)]
struct Message {
    cursor: String,
    text: String,
}

impl Message {
    fn of(object: &Value) -> Self {
        Message { cursor: text(&object["cursor"]), text: text(&object["data"]) }
    }
}

/// A publish or a close.
#[derive(Debug)]
struct Write {
    closes: bool,
    body: String,
    response: Response,
}

impl Write {
    fn is_after_end(&self) -> bool {
        self.response.status == 409 && self.response.body["code"] == "closed"
    }

    fn agrees_with(&self, messages: &[Message], end: &str) -> bool {
        let stored = messages.iter().find(|message| message.text == self.body);
        let is_last = stored.is_some() && stored == messages.last();
        let receipt = &self.response.body["data"]["cursor"];
        match self.response.status {
            200 if self.closes => receipt == end && (self.body.is_empty() || is_last),
            200 => stored.is_some_and(|message| *receipt == message.cursor),
            // Permitted by docs/closing.md#close-it: messages after the end are refused.
            409 => self.is_after_end() && !self.body.is_empty() && stored.is_none(),
            // Permitted by docs/publish.md#retry-safely: 503 if the message was not published. After 504 or no response, it
            // may be stored.
            _ if self.response.is_refused() => stored.is_none(),
            _ => self.response.has_failed() && (!self.closes || stored.is_none() || is_last),
        }
    }
}

struct Stream<'a> {
    stage: &'a Stage,
    id: String,
    token: String,
}

impl<'a> Stream<'a> {
    async fn create(stage: &'a Stage, ttl: &str, is_durable: bool) -> Check<Self> {
        let settings = json!({
            "pattern": "pub-sub", "history": {"ttl": ttl}, "durable": is_durable, "closable": true, "timeout": -1,
        });
        let created = stage.call("POST /channels", &settings.to_string()).await?;
        Ok(Stream { stage, id: text(&created["data"]["id"]), token: text(&created["token"]) })
    }

    fn send(&self, node: usize, method: &str, route: &str, body: &str) -> Exchange<'a> {
        self.stage
            .exchange(node, http_request(&format!("{method} /channels/{}{route}", self.id), &self.token, "", body))
    }

    /// A request to a healthy cluster. Returns the body of its response.
    async fn call(&self, node: usize, method: &str, route: &str) -> Check<Value> {
        let response = self.send(node, method, route, "").response(RESPONSE_TIMEOUT).await;
        ensure!(response.status == 200, "{method} {route} on node {node} got {response:?}");
        Ok(response.body)
    }

    /// Returns the end's cursor.
    async fn close(&self) -> Check<String> {
        Ok(text(&self.call(self.stage.any_server(), "POST", "/close").await?["data"]["cursor"]))
    }

    fn subscribe(&self, since: &str) -> Subscription<'a> {
        Subscription::start(self.stage, self.stage.any_server(), Transport::Socket, &self.id, &self.token, Some(since))
    }

    /// Reads on a healthy cluster until the end, and resumes from its last cursor if necessary.
    async fn read_to_end(&self, mut subscription: Subscription<'a>) -> Check<Vec<Message>> {
        let (mut messages, mut connects) = (Vec::new(), 1);
        loop {
            match subscription.next(self.stage.now() + RESPONSE_TIMEOUT).await {
                Ok(frame) => messages.extend(frame["event"].is_null().then(|| Message::of(&frame))),
                Err(STREAM_END) => return Ok(messages),
                Err(code) => {
                    // Permitted by docs/errors.md#status-codes: 503 or 504 while a node is unavailable.
                    if !matches!(code, 503 | 504 | ABORTED) {
                        check_reconnect_code(&code.to_be_bytes())?;
                    }
                    ensure!(connects < CONNECTS_MAX, "a reader does not reach the end after {messages:?}");
                    connects += 1;
                    subscription = self.subscribe(messages.last().map_or("all", |message| &message.cursor));
                }
            }
        }
    }

    /// Sends publishes and closes, and fails a node partway through. About half of them go to that node.
    async fn race(&self) -> Vec<Write> {
        let stage = self.stage;
        let (victim, fails_at) = (stage.any_server(), stage.below(RACERS));
        let spread = stage.pick(&[1, MILLI / 4, MILLI, 5 * MILLI]);
        let mut sent = Vec::new();
        for number in 0..RACERS {
            if number == fails_at {
                stage.fail(victim, stage.pick(&[Failure::Isolate, Failure::Kill]), 0);
            }
            let closes = number >= RACERS / 3 && stage.below(4) == 0;
            let body = if closes && stage.below(2) == 0 { String::new() } else { format!("message {number}") };
            let is_for_victim = stage.below(2) == 0 && !stage.servers().has_exited(victim);
            let node = if is_for_victim { victim } else { stage.any_running_server() };
            sent.push((self.send(node, "POST", if closes { "/close" } else { "/messages" }, &body), closes, body));
            stage.sleep(stage.below(spread)).await;
        }
        let mut writes = Vec::new();
        for (exchange, closes, body) in sent {
            writes.push(Write { closes, body, response: exchange.response(RESPONSE_TIMEOUT).await });
        }
        writes
    }

    /// Polls every node. Returns the messages, on which they must agree.
    async fn poll(&self, end: &str) -> Check<Vec<Message>> {
        let page = self.call(0, "GET", "/messages").await?;
        ensure!(page["closed"] == true && page["cursor"] == end, "the end is at {end}, but a poll returned {page}");
        let nodes = self.stage.servers().count();
        for node in 1..nodes {
            let other = self.call(node, "GET", "/messages").await?;
            ensure!(other == page, "node 0 returned {page}, but node {node} returned {other}");
        }
        Ok(page["data"].as_array().into_iter().flatten().map(Message::of).collect())
    }
}

/// Returns the number of messages that were refused because the stream was closed.
async fn round(stage: &Stage, is_durable: bool) -> Check<usize> {
    let stream = Stream::create(stage, "1h", is_durable).await?;
    let expiring = Stream::create(stage, "1ms", is_durable).await?;
    let expiring_end = expiring.close().await?;
    let readers: Vec<_> = (0..READERS).map(|_| stream.subscribe("all")).collect();
    stage.sleep(100 * MILLI).await;
    let writes = stream.race().await;
    // The node sometimes returns only after its eviction, even if no request has waited for that.
    stage.sleep(stage.pick(&[0, 0, 5 * SECOND])).await;
    stage.heal_cluster().await?;

    if let Some(witness) =
        writes.iter().find(|write| write.is_after_end() || write.closes && write.response.status == 200)
    {
        let channel = stream.call(stage.any_server(), "GET", "").await?;
        ensure!(channel["data"]["closed"] == true, "the stream must stay closed after {witness:?}");
    }
    let end = stream.close().await?;
    let messages = stream.poll(&end).await?;
    let offset = Cursor::parse(&json!(end)).map(|end| end.offset as usize);
    ensure!(offset == Some(messages.len() + 1), "the end at {end} does not directly follow the messages {messages:?}");
    for write in &writes {
        ensure!(write.agrees_with(&messages, &end), "{write:?} contradicts the end {end} after {messages:?}");
    }
    for reader in readers {
        let received = stream.read_to_end(reader).await?;
        ensure!(received == messages, "a reader got {received:?} instead of {messages:?}");
    }
    expiring.poll(&expiring_end).await?;
    Ok(writes.iter().filter(|write| write.is_after_end()).count())
}

/// With a small window, the unconfirmed messages pause their publishers. The world checks that every pause has a cause.
async fn delete_among_publishes(stage: &Stage) -> Check {
    let stream = Stream::create(stage, "1h", false).await?;
    let spread = stage.pick(&[MILLI / 4, MILLI, 5 * MILLI]);
    let mut sent = Vec::new();
    for number in 0..RACERS {
        let node = stage.any_server();
        if number == RACERS / 4 {
            sent.push(stream.send(node, "DELETE", "", ""));
        }
        sent.push(stream.send(node, "POST", "/messages", &"x".repeat(LARGE_MESSAGE_BYTES)));
        stage.sleep(stage.below(spread)).await;
    }
    for exchange in sent {
        let response = exchange.response(RESPONSE_TIMEOUT).await;
        // Permitted by docs/errors.md#status-codes: 404 once the channel is deleted.
        ensure!(matches!(response.status, 200 | 404), "a request during a deletion got {response:?}");
    }
    Ok(())
}

/// Runs one seed. Returns the number of messages that were refused because their stream was closed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<usize, String> {
    let (has_disks, has_durable_round) = (seed % 2 == 1, seed % 4 == 3);
    let stage = start_with_small_limits(seed, &[], has_disks)?;
    let result = Scheduler::new(&stage).finish(async {
        let mut refused = 0;
        for number in 0..ROUNDS + usize::from(has_durable_round) {
            refused += round(&stage, number == ROUNDS).await?;
        }
        delete_among_publishes(&stage).await.map(|()| refused)
    });
    result.map_err(|reason| stage.describe_failure(seed, &reason))
}
