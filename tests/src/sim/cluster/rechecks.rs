//! Withdrawal of rights from the backend while users connect, the backend is slow or fails, and a node fails.
//!
//! Invariant: a message that is published after a successful recheck never reaches a user whose right it withdrew, on an old
//! connection or a new one. A user who keeps the right is never refused.

use serde_json::{Value, json};

use super::backend::Backend;
use super::plan::UNIX_START;
use super::servers::start_with_small_limits;
use crate::backend::BOTH;
use crate::kit::client::upgrade;
use crate::kit::jwt;
use crate::sim::shared::connection::{API_TOKEN, SECRET};
use crate::sim::shared::differential::settings;
use crate::sim::stage::servers::Failure;
use crate::sim::stage::{Check, Connection, Exchange, Scheduler, Stage, ensure};
use crate::sim::{MILLI, SECOND};

const ROUNDS: usize = 3;
/// The user who loses the right, and the one who keeps it.
const LEAVER: &str = "ada";
const MEMBER: &str = "bob";
/// The clients that connect before a recheck, and those that race with it.
const EARLY_CLIENTS: usize = 6;
const RACERS: u64 = 16;
const RESPONSE_TIMEOUT: u64 = 15 * SECOND;
/// How long a node keeps a request to the backend open.
const OPEN_TIME_MAX: u64 = 15 * SECOND;
/// Most responses with this longest delay come after the default `timeout`.
const LATE: u64 = 8 * SECOND;
/// How often a request is sent before it must have succeeded.
const ATTEMPTS_MAX: usize = 100;
/// The text of the messages that are published after a recheck.
const SECRET_TEXT: &str = "for members only";

/// A request that is repeated on other nodes until it succeeds.
struct Post<'a> {
    stage: &'a Stage,
    line: String,
    body: String,
    node: usize,
    exchange: Exchange<'a>,
}

impl<'a> Post<'a> {
    fn send(stage: &'a Stage, node: usize, path: &str, body: &str) -> Self {
        let line = format!("POST {path}");
        Post { stage, node, exchange: stage.manage(node, &line, body), line, body: body.to_owned() }
    }

    /// Returns the node that has responded, and its response.
    async fn complete(self) -> Check<(usize, Value)> {
        let Post { stage, line, body, mut node, mut exchange } = self;
        for _ in 0..ATTEMPTS_MAX {
            let response = exchange.response(RESPONSE_TIMEOUT).await;
            if response.status == 200 {
                return Ok((node, response.body));
            }
            // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable, and 504 for an unknown outcome.
            ensure!(response.has_failed(), "{line} got {response:?}");
            stage.sleep(500 * MILLI).await;
            node = stage.any_running_server();
            exchange = stage.manage(node, &line, &body);
        }
        Err(format!("{line} never succeeds"))
    }
}

struct Channel<'a> {
    stage: &'a Stage,
    backend: &'a Backend,
    name: String,
    /// Each with its user.
    clients: Vec<(&'static str, Connection<'a>)>,
}

impl<'a> Channel<'a> {
    fn new(stage: &'a Stage, backend: &'a Backend, name: String) -> Self {
        for user in [LEAVER, MEMBER] {
            backend.memberships.borrow_mut().set(user, &name, BOTH);
        }
        Channel { stage, backend, name, clients: Vec::new() }
    }

    /// Subscribes over any transport. Tokens with the same `serial` share their answers.
    fn subscribe(&mut self, node: usize, user: &'static str, serial: u64) {
        let claims = json!({"sub": user, "iat": UNIX_START, "exp": UNIX_START + 86_400, "jti": serial});
        let (name, token) = (&self.name, jwt::sign(SECRET, &claims));
        let request = match self.stage.below(3) {
            0 => upgrade(&format!("/channels/{name}/connect?token={token}"), ""),
            1 => upgrade(&format!("/connect?channels={name}&token={token}"), ""),
            _ => format!("GET /stream?channels={name}&token={token} HTTP/1.1\r\nHost: a\r\n\r\n"),
        };
        self.clients.extend(self.stage.open_on(node, request).map(|connection| (user, connection)));
    }

    fn subscribe_anyone(&mut self, tokens: u64) {
        let stage = self.stage;
        self.subscribe(stage.any_running_server(), stage.pick(&[LEAVER, LEAVER, LEAVER, MEMBER]), stage.below(tokens));
    }

    async fn publish(&self, node: usize) -> Check {
        Post::send(self.stage, node, &format!("/channels/{}/messages", self.name), SECRET_TEXT)
            .complete()
            .await
            .map(drop)
    }

    /// Withdraws the right, and sends the request that tells the cluster.
    fn withdraw(&self, node: usize, path: &str, scope: &Value) -> Post<'a> {
        self.backend.memberships.borrow_mut().set(LEAVER, &self.name, &[]);
        Post::send(self.stage, node, path, &scope.to_string())
    }

    /// Withdraws the right while clients are connecting. Returns the node that confirmed the recheck, and its response.
    async fn race(&mut self) -> Check<(usize, Value)> {
        let (stage, name) = (self.stage, &self.name);
        let scopes = [json!({"user": LEAVER}), json!({"channel": name}), json!({"user": LEAVER, "channel": name})];
        let (withdraws_at, spread) = (stage.below(RACERS), stage.pick(&[MILLI / 4, MILLI, 10 * MILLI]));
        let mut recheck = None;
        for number in 0..RACERS {
            if number + 3 == withdraws_at {
                // Subscriptions then wait for their admission. A third of the nodes have only their first shard.
                let hang = stage.pick(&[Failure::HangShard, Failure::HangShard, Failure::HangSibling]);
                stage.fail(stage.any_server(), hang, stage.below(60 * MILLI));
            }
            if number == withdraws_at {
                if stage.below(2) == 0 {
                    let failure = stage.pick(&[Failure::Isolate, Failure::Kill, Failure::Freeze]);
                    stage.fail(stage.any_server(), failure, stage.below(8 * SECOND));
                }
                recheck = Some(self.withdraw(stage.any_running_server(), "/rechecks", stage.pick(&scopes.each_ref())));
            }
            self.subscribe_anyone(4);
            stage.sleep(stage.below(spread)).await;
        }
        recheck.unwrap().complete().await
    }

    /// Returns the number of subscriptions that the recheck has ended.
    async fn round(mut self) -> Check<u64> {
        let Channel { stage, backend, .. } = self;
        let (delay_max, fails) = (stage.pick(&[MILLI, 20 * MILLI, 400 * MILLI, LATE]), stage.below(4) == 0);
        backend.delay_max.set(delay_max);
        backend.fails.set(fails);
        (0..EARLY_CLIENTS).for_each(|_| self.subscribe_anyone(2));
        stage.sleep(if delay_max == LATE { 3 * SECOND } else { SECOND }).await;

        let (node, response) = self.race().await?;
        self.publish(node).await?;
        stage.heal_cluster().await?;
        backend.delay_max.set(MILLI);
        backend.fails.set(false);
        // Each user gets its whole burst again.
        // Permitted by docs/spec/endpoints.md#a-slow-backend: a token's retries get 503 while its request hangs.
        stage.sleep(if fails || delay_max == LATE { OPEN_TIME_MAX + SECOND } else { 3 * SECOND }).await;
        let (first_late, nodes) = (self.clients.len(), stage.servers().count());
        for node in 0..nodes {
            (0..4).for_each(|serial| self.subscribe(node, LEAVER, serial));
            self.subscribe(node, MEMBER, 0);
        }
        stage.sleep(500 * MILLI).await;
        self.publish(stage.any_server()).await?;
        self.verify(first_late).await?;
        response["data"]["ended"].as_u64().ok_or_else(|| format!("a recheck returns {response}"))
    }

    /// A node is cut off while its clients stay connected. One of them publishes after the other's right was withdrawn elsewhere.
    async fn withdraw_from_cut_off_node(mut self) -> Check {
        let (stage, victim) = (self.stage, self.stage.any_server());
        self.subscribe(victim, LEAVER, 0);
        let publisher = stage.websocket_on(victim, &format!("/channels/{}/connect", self.name), API_TOKEN).await?;
        stage.sleep(SECOND).await;
        stage.fail(victim, Failure::Isolate, 0);
        // The request comes before or after the eviction.
        stage.sleep(stage.below(4 * SECOND)).await;
        let (path, other) = (stage.pick(&["/rechecks", "/revocations"]), (victim + 1) % stage.servers().count());
        self.withdraw(other, path, &json!({"user": LEAVER})).complete().await?;
        publisher.send_text(SECRET_TEXT);
        self.verify(usize::MAX)
            .await
            .map_err(|reason| format!("after POST {path} with node {victim} cut off, {reason}"))
    }

    /// Invariant: the leaver never receives the message, and the member is never refused. The clients from index `first_late`
    /// connected to a healthy cluster, so the leaver must also be refused there, and the member must receive the message.
    async fn verify(self, first_late: usize) -> Check {
        let deadline = self.stage.now() + 500 * MILLI;
        for (index, (user, mut connection)) in self.clients.into_iter().enumerate() {
            let text = connection.read_all(deadline).await;
            let is_refused =
                ["may-not-", "\"code\":4403", "no longer allows"].iter().any(|marker| text.contains(marker));
            let reason = match (user, text.contains(SECRET_TEXT)) {
                (LEAVER, true) => "has received a message after its recheck",
                (MEMBER, _) if is_refused => "was refused although the backend allows it",
                // Permitted by docs/authorize.md#withdraw-a-right: earlier clients are closed or get 503 if the backend fails.
                (MEMBER, false) if index >= first_late => "did not receive the message",
                (LEAVER, false) if index >= first_late && !is_refused => "was not refused after its recheck",
                _ => continue,
            };
            return Err(format!("{user} {reason}, as client {index}: {text}"));
        }
        Ok(())
    }
}

/// Runs one seed. Returns the number of subscriptions that rechecks have ended.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<u64, String> {
    let (has_disks, authorize) = (seed % 2 == 1, json!({"url": "http://backend/authorize", "cache": "1h"}));
    let namespaces = json!({
        "room": {"pattern": "pub-sub", "authorize": authorize},
        "log": {"pattern": "pub-sub", "history": true, "durable": seed % 4 == 1, "authorize": authorize},
    });
    let (stage, backend) = (
        start_with_small_limits(seed, &settings::variables_without_quotas(&namespaces), has_disks)?,
        Backend::default(),
    );
    let mut scheduler = Scheduler::new(&stage);
    scheduler.spawn(backend.serve(&stage));
    let result = scheduler.finish(async {
        let mut ended = 0;
        for round in 0..ROUNDS {
            ended +=
                Channel::new(&stage, &backend, format!("{}:{round}", stage.pick(&["room", "log"]))).round().await?;
        }
        Channel::new(&stage, &backend, "room:cut".to_owned()).withdraw_from_cut_off_node().await.map(|()| ended)
    });
    result.map_err(|reason| stage.describe_failure(seed, &reason))
}
