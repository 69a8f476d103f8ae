//! A crowd that connects at once, as after a restart, to a namespace whose `authorize` backend is small.
//!
//! The backend serves one request at a time in the order of arrival, including those that wrs has given up. The clients retry with the
//! backoff of wrs.js, and some have a new JWT for each attempt. Invariant: all are subscribed within twice the time that the backend
//! needs for one request of each, plus the longest backoff.
//!
//! In [`run_with_hanging_tenant`], the backend never responds to the crowd, which retries without end. Invariant: once all of it has
//! been refused, every other user is subscribed at the first attempt.

use std::cell::Cell;

use serde_json::json;

use crate::backend::{BOTH, Memberships};
use crate::kit::jwt;
use crate::sim::cluster::plan::UNIX_START;
use crate::sim::cluster::servers::start_nodes;
use crate::sim::shared::connection::SECRET;
use crate::sim::shared::differential::settings;
use crate::sim::shared::redis;
use crate::sim::stage::servers::Servers;
use crate::sim::stage::{Check, Received, Relays, Scheduler, Stage, ensure};
use crate::sim::{MILLI, Random, SECOND};

/// As in `clients/js/src/link.js`.
const BACKOFF: u64 = 500 * MILLI;
const BACKOFF_MAX: u64 = 20 * SECOND;
/// How long the backend needs for one request of each client.
const BACKEND_TIME: u64 = 20 * SECOND;
const RETURN_TIME_MAX: u64 = 2 * BACKEND_TIME + BACKOFF_MAX;

struct Crowd {
    stage: Stage,
    clients: u64,
    backend_time: u64,
    /// How many clients in four have a new JWT for each attempt.
    renewing: u64,
    deadline: u64,
    requests: Cell<u64>,
}

fn channel_of(client: u64) -> String {
    format!("team:{}", client % 20)
}

impl Crowd {
    /// It never responds to the clients after the first `self.clients`.
    async fn backend(&self) -> Check {
        let mut memberships = Memberships::default();
        for client in 0..self.clients {
            memberships.set(&format!("user-{client}"), &channel_of(client), BOTH);
        }
        let mut busy_until = 0;
        loop {
            let now = self.stage.now();
            self.stage.servers().serve_calls_later(&mut |request| {
                self.requests.set(self.requests.get() + 1);
                let response = memberships.respond(request);
                if response.body == br#"{"may":{}}"# {
                    return Ok((now + 3_600 * SECOND, Ok(response)));
                }
                busy_until = now.max(busy_until) + self.stage.below(2 * self.backend_time / self.clients);
                Ok((busy_until, Ok(response)))
            })?;
            self.stage.sleep(20 * MILLI).await;
        }
    }

    /// Returns the number of failed attempts.
    async fn client(&self, client: u64) -> Check<u64> {
        let Crowd { stage, deadline, .. } = self;
        let (user, channel) = (format!("user-{client}"), channel_of(client));
        let connect = async |attempt: u64| {
            let claims = json!({"sub": user, "iat": UNIX_START, "exp": UNIX_START + 3_600, "jti": attempt});
            stage.websocket("/connect", &jwt::sign(SECRET, &claims)).await
        };
        stage.sleep(stage.below(SECOND)).await;
        let mut socket = connect(0).await?;
        let mut failures = 0;
        loop {
            socket.send(&json!({"op": "subscribe", "channel": channel}));
            loop {
                match socket.next(*deadline).await {
                    Some(Received::Message(event)) if event["event"] == "hello" => {}
                    Some(Received::Message(event)) if event["event"] == "open" => return Ok(failures),
                    // Permitted by docs/spec/endpoints.md#a-slow-backend: 503 while the backend is behind.
                    Some(Received::Message(event)) if event["code"] == "authorize-unavailable" => break,
                    None => break,
                    Some(other) => return Err(format!("{user} got {other:?}")),
                }
            }
            stage.sleep(stage.below(BACKOFF_MAX.min(BACKOFF << failures.min(6)))).await;
            failures += 1;
            ensure!(stage.now() < *deadline, "{user} is not back after {failures} attempts");
            if client % 4 < self.renewing {
                socket = connect(failures).await?;
            }
        }
    }
}

/// Returns the name of the deployment, the size of a crowd for it, and its stage.
fn deploy(seed: u64) -> Check<(&'static str, u64, Stage)> {
    let authorize = json!({"url": "http://backend/"});
    let namespaces = json!({"team": {"pattern": "pub-sub", "history": true, "authorize": authorize}});
    let (root, settings) = (Random::new(seed), settings::variables(&namespaces, seed % 3 == 2));
    // The backend makes 10 responses a second for each server, or more. The manual asks for about eight.
    let (name, clients, servers): (_, _, Box<dyn Servers>) = match seed % 3 {
        0 => ("a node", 400, Box::new(start_nodes(1, &settings, seed)?)),
        1 => ("a cluster", 600, Box::new(start_nodes(3, &settings, seed)?)),
        _ => ("relays", 400, Box::new(Relays::start(2, redis::Kind::Single, 0, settings, root.branch(12)))),
    };
    Ok((name, clients, Stage::new(servers, root.branch(11))))
}

/// Runs one seed in which the backend hangs for the crowd, while other users arrive for a minute.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run_with_hanging_tenant(seed: u64) -> Result<(), String> {
    const OTHERS: u64 = 120;
    let (name, tenant, stage) = deploy(seed)?;
    let (deadline, requests) = (stage.now() + 3_600 * SECOND, Cell::new(0));
    let crowd = Crowd { stage, clients: OTHERS, backend_time: SECOND, renewing: seed / 3 % 4, deadline, requests };
    let other = async |client: u64| {
        crowd.stage.sleep(10 * SECOND + client * 500 * MILLI).await;
        let failures = crowd.client(client).await?;
        ensure!(failures == 0, "user-{client} was refused {failures} times");
        Ok(())
    };
    let mut scheduler = Scheduler::new(&crowd.stage);
    scheduler.spawn(crowd.backend());
    for client in OTHERS..OTHERS + tenant {
        let attempts = crowd.client(client);
        scheduler.spawn(async { attempts.await.map(drop) });
    }
    scheduler.run((0..OTHERS).map(other)).map_err(|reason| format!("seed {seed} on {name}: {reason}"))
}

/// Runs one seed. Returns a line with its results.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<String, String> {
    let (name, clients, stage) = deploy(seed)?;
    let (start, renewing) = (stage.now(), 3 - seed / 3 % 4);
    let crowd = Crowd {
        stage,
        clients,
        backend_time: BACKEND_TIME,
        renewing,
        deadline: start + RETURN_TIME_MAX,
        requests: Cell::new(0),
    };
    let mut scheduler = Scheduler::new(&crowd.stage);
    scheduler.spawn(crowd.backend());
    let result = scheduler.run((0..clients).map(async |client| crowd.client(client).await.map(drop)));
    let (seconds, requests) = ((crowd.stage.now() - start) / SECOND, crowd.requests.get());
    let summary = format!(
        "seed {seed} on {name}, {clients} clients, {renewing} in 4 with new JWTs, {seconds} s, {requests} requests"
    );
    result.map_err(|reason| format!("{summary}: {reason}"))?;
    Ok(summary)
}
