//! `POST /messages` to many new channels, on a node and on a cluster, with steps and lists of a few items.
//!
//! - While a node fails, often the leader, each confirmed pair is stored once at its cursor, and a refused one is not stored. A request's
//!   messages keep their order in each channel, a name has one channel, and a namespace stays within its limit.
//! - A pair that meets the deletion of its channel gets a result at once.
//! - A confirmed pair that meets the expiry of its channel restarts the whole timeout, and the channel expires after that.
//! - The places that creations have reserved in the catalogue are free again in the end.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::servers::start_nodes;
use crate::sim::shared::differential::settings;
use crate::sim::stage::servers::Failure;
use crate::sim::stage::{Check, Exchange, RESPONSE_TIME_MAX, Response, Scheduler, Stage, ensure, text};
use crate::sim::{MILLI, Random, SECOND};

const ROUNDS: usize = 2;
/// The names in each namespace that the requests of one round choose from.
const NAMES: u64 = 8;
const RACERS: u64 = 10;
/// `maxChannels` of the namespace `few`.
const FEW: usize = 3;
const CHANNELS_MAX: usize = 40;
/// The `timeout` of the namespace `brief`.
const TIMEOUT: u64 = 2 * SECOND;
/// How long a request may take. After that, its outcome counts as unknown.
const RESPONSE_TIMEOUT: u64 = 15 * SECOND;
/// A request takes at most this long to reach a channel that exists.
const DELAY_MAX: u64 = 400 * MILLI;
/// An unused channel is deleted at most this long after its timeout.
const EXPIRY_TIME_MAX: u64 = 1_500 * MILLI;

/// One message for one channel.
#[derive(Debug)]
struct Pair {
    channel: String,
    data: String,
    /// Its element of the response.
    result: Value,
}

impl Pair {
    fn is_confirmed(&self) -> bool {
        self.result["status"] == 200
    }

    /// Permitted by docs/publish.md#retry-safely: 503 if the message was not published. After 504 or no response, it may be stored.
    fn may_be_stored(&self) -> bool {
        self.result["status"] != 503
    }
}

struct Request<'a> {
    exchange: Exchange<'a>,
    messages: Vec<Value>,
}

impl<'a> Request<'a> {
    fn send(stage: &'a Stage, node: usize, messages: Vec<Value>) -> Self {
        Request { exchange: stage.manage(node, "POST /messages", &json!({"messages": messages}).to_string()), messages }
    }

    async fn pairs(self, patience: u64) -> Check<Vec<Pair>> {
        let response: Response = self.exchange.response(patience).await;
        ensure!(response.status == 200 || response.has_failed(), "a batch got {response:?}");
        let mut pairs = Vec::new();
        for message in &self.messages {
            for channel in message["channels"].as_array().unwrap() {
                let result = match response.status {
                    200 => response.body["data"][pairs.len()].clone(),
                    _ => json!({"channel": channel, "status": if response.is_refused() { 503 } else { 504 }}),
                };
                ensure!(result["channel"] == *channel, "the result for {channel} is {result}");
                pairs.push(Pair { channel: text(channel), data: text(&message["data"]), result });
            }
        }
        Ok(pairs)
    }
}

/// A few messages, each for some of the names. A name can occur twice.
fn random_messages(stage: &Stage, names: &[String], racer: u64) -> Vec<Value> {
    let message = |number| {
        let channels: Vec<_> =
            (0..=stage.below(NAMES)).map(|_| &names[stage.below(names.len() as u64) as usize]).collect();
        json!({"channels": channels, "data": format!("{racer}/{number}")})
    };
    (0..=stage.below(3)).map(message).collect()
}

async fn leader(stage: &Stage) -> Check<usize> {
    let nodes = stage.servers().count();
    for node in 0..nodes {
        let view = stage.manage(node, "GET /cluster", "").response(RESPONSE_TIME_MAX).await.body["data"].take();
        if view["role"] == "leader" {
            return Ok(node);
        }
    }
    Err("no node is the leader".to_owned())
}

/// Sends batches, and fails a node partway through. Returns the pairs of each request.
async fn race(stage: &Stage, names: &[String]) -> Check<Vec<Vec<Pair>>> {
    let victim = if stage.below(2) == 0 { leader(stage).await? } else { stage.any_server() };
    // A single node loses its histories when it is killed.
    let failures = match stage.servers().count() {
        1 => &[Failure::HangSibling][..],
        _ => &[Failure::Kill, Failure::Kill, Failure::Isolate, Failure::HangSibling],
    };
    let (fails_at, spread) = (stage.below(RACERS), stage.pick(&[1, MILLI / 4, MILLI, 5 * MILLI, 20 * MILLI]));
    let mut sent = Vec::new();
    for racer in 0..RACERS {
        if racer == fails_at {
            stage.fail(victim, stage.pick(failures), 50 * MILLI);
        }
        sent.push(Request::send(stage, stage.any_running_server(), random_messages(stage, names, racer)));
        stage.sleep(stage.below(spread)).await;
    }
    let mut requests = Vec::new();
    for request in sent {
        requests.push(request.pairs(RESPONSE_TIMEOUT).await?);
    }
    Ok(requests)
}

/// Returns a channel's description, on which all nodes must agree, or `None` if it does not exist.
async fn describe(stage: &Stage, channel: &str) -> Check<Option<Value>> {
    let nodes = stage.servers().count();
    let mut descriptions = Vec::new();
    for node in 0..nodes {
        let mut response =
            stage.manage(node, &format!("GET /channels/{channel}"), "").response(RESPONSE_TIME_MAX).await;
        ensure!(matches!(response.status, 200 | 404), "the description of {channel} got {response:?}");
        descriptions.push((response.status == 200).then(|| response.body["data"].take()));
    }
    let ids: BTreeSet<_> = descriptions.iter().map(|one| one.as_ref().map(|one| text(&one["id"]))).collect();
    ensure!(ids.len() == 1, "the nodes know {channel} as {ids:?}");
    Ok(descriptions.swap_remove(0))
}

/// Compares a channel's messages with the pairs that each request had for it.
fn check_history(messages: &[Value], requests: &[Vec<&Pair>]) -> Check {
    let mut cursors = BTreeSet::new();
    let mut sent = BTreeMap::<&str, usize>::new();
    for pairs in requests {
        let mut previous = None;
        for pair in pairs {
            *sent.entry(&pair.data).or_default() += usize::from(pair.may_be_stored());
            if pair.is_confirmed() {
                let at = messages.iter().position(|message| message["cursor"] == pair.result["cursor"]);
                ensure!(at.is_some_and(|at| messages[at]["data"] == pair.data), "{pair:?} is not in {messages:?}");
                ensure!(cursors.insert(at), "{pair:?} has the cursor of another pair");
                ensure!(std::mem::replace(&mut previous, at) < at, "{pair:?} has overtaken an earlier pair");
            }
        }
    }
    for data in messages.iter().map(|message| text(&message["data"])) {
        let stored = messages.iter().filter(|message| message["data"] == data).count();
        ensure!(
            stored <= sent.get(&*data).copied().unwrap_or(0),
            "{data} is stored {stored} times, after {requests:?}"
        );
    }
    Ok(())
}

/// Returns the number of pairs that were not confirmed, apart from those at the limit.
async fn create_while_a_node_fails(stage: &Stage, round: usize) -> Check<usize> {
    let names = (0..NAMES).flat_map(|number| ["user", "few"].map(|space| format!("{space}:{round}-{number}")));
    let names: Vec<_> = names.collect();
    let requests = race(stage, &names).await?;
    // A creation whose outcome is unknown may still be applied.
    stage.sleep(stage.pick(&[SECOND, 5 * SECOND])).await;
    stage.heal_cluster().await?;

    let mut existing = Vec::new();
    for name in &names {
        let mut messages = Vec::new();
        if describe(stage, name).await?.is_some() {
            existing.push(name);
            let page = stage.call(&format!("GET /channels/{name}/messages?since=all&limit=1000"), "").await?;
            messages.clone_from(page["data"].as_array().unwrap());
        }
        let own = requests.iter().map(|pairs| pairs.iter().filter(|pair| pair.channel == *name).collect());
        check_history(&messages, &own.collect::<Vec<_>>()).map_err(|reason| format!("{name}: {reason}"))?;
    }
    let limited = existing.iter().filter(|name| name.starts_with("few:")).count();
    ensure!(limited <= FEW, "the namespace has {limited} channels: {existing:?}");
    delete_among_publishes(stage, &existing).await?;
    Ok(requests.iter().flatten().filter(|pair| !pair.is_confirmed() && pair.channel.starts_with("user:")).count())
}

/// A later pair can create a channel again, so this ends by deleting all.
async fn delete_among_publishes(stage: &Stage, names: &[&String]) -> Check {
    let own: Vec<_> = names.iter().filter(|name| name.starts_with("user:")).map(|name| name.to_string()).collect();
    let spread = stage.pick(&[MILLI / 4, MILLI, 5 * MILLI]);
    let (mut deletions, mut sent) = (Vec::new(), Vec::new());
    for (racer, name) in (0..).zip(&own) {
        deletions.push(stage.manage(stage.any_server(), &format!("DELETE /channels/{name}"), ""));
        stage.sleep(stage.below(spread)).await;
        sent.push(Request::send(stage, stage.any_server(), random_messages(stage, &own, racer)));
    }
    for request in sent {
        for pair in request.pairs(RESPONSE_TIME_MAX).await? {
            // Permitted by docs/errors.md#status-codes: 404 once the channel is deleted.
            ensure!(pair.is_confirmed() || pair.result["status"] == 404, "during a deletion: {pair:?}");
        }
    }
    for deletion in deletions {
        let response = deletion.response(RESPONSE_TIME_MAX).await;
        ensure!(response.status == 200, "a deletion got {response:?}");
    }
    stage.call("DELETE /reset", "").await.map(drop)
}

async fn return_at_expiry(stage: &Stage) -> Check {
    let settings = json!({"pattern": "pub-sub", "history": {"ttl": "2s"}, "timeout": "2s"});
    let unnamed = stage.call("POST /channels", &settings.to_string()).await?;
    let names: Vec<_> = (0..NAMES).map(|number| format!("brief:{number}")).collect();
    let messages = |data| {
        let by_id = json!({"channels": [unnamed["data"]["id"]], "token": unnamed["token"], "data": data});
        vec![json!({"channels": names, "data": data}), by_id]
    };
    Request::send(stage, stage.any_server(), messages("creation")).pairs(RESPONSE_TIME_MAX).await?;
    let at = stage.around(stage.now() + TIMEOUT);
    Request::send(stage, stage.any_server(), messages("first")).pairs(RESPONSE_TIME_MAX).await?;
    stage.sleep_until(at).await;
    let pairs = Request::send(stage, stage.any_server(), messages("second")).pairs(RESPONSE_TIME_MAX).await?;
    let confirmed = stage.now();

    stage.sleep_until(at + TIMEOUT - 2 * DELAY_MAX).await;
    let get = |pair: &Pair| {
        let token =
            if pair.channel.contains(':') { String::new() } else { format!("?token={}", text(&unnamed["token"])) };
        stage.manage(stage.any_server(), &format!("GET /channels/{}{token}", pair.channel), "")
    };
    for (pair, exchange) in pairs.iter().zip(pairs.iter().map(get).collect::<Vec<_>>()) {
        let response = exchange.response(RESPONSE_TIME_MAX).await;
        // Permitted by docs/expiry.md#when-channels-expire: an id ends with its channel.
        let has_ended = !pair.channel.contains(':') && pair.result["status"] == 404 && response.status == 404;
        let is_kept = pair.is_confirmed() && response.body["data"]["cursor"] == pair.result["cursor"];
        ensure!(is_kept || has_ended, "after {pair:?}, the channel has {response:?}");
    }
    stage.sleep_until(confirmed + TIMEOUT + EXPIRY_TIME_MAX + DELAY_MAX).await;
    for pair in &pairs {
        let response = get(pair).response(RESPONSE_TIME_MAX).await;
        ensure!(response.status == 404, "{} has not expired: {response:?}", pair.channel);
    }
    Ok(())
}

/// The catalogue is empty, so all of its places must be available.
async fn fill_the_catalogue(stage: &Stage) -> Check {
    let names: Vec<_> = (0..CHANNELS_MAX + 2).map(|number| format!("user:last-{number}")).collect();
    let request = Request::send(stage, stage.any_server(), vec![json!({"channels": names, "data": "last"})]);
    let confirmed = request.pairs(RESPONSE_TIMEOUT).await?.iter().filter(|pair| pair.is_confirmed()).count();
    ensure!(confirmed == CHANNELS_MAX, "{confirmed} new channels have fit into the catalogue");
    Ok(())
}

/// Runs one seed. Returns the number of pairs that a failure has left unconfirmed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<usize, String> {
    let namespaces = json!({
        "user": {"pattern": "pub-sub", "history": {"size": 1000}},
        "few": {"pattern": "pub-sub", "history": {"size": 1000}, "maxChannels": FEW},
        "brief": {"pattern": "pub-sub", "history": {"ttl": "2s"}, "timeout": "2s"},
    });
    let mut settings = settings::variables(&namespaces, false);
    settings.extend(["WRS_DATA_DIR=data".to_owned(), format!("WRS_MAX_CHANNELS={CHANNELS_MAX}")]);
    let nodes = if seed.is_multiple_of(3) { 1 } else { 3 };
    let stage = Stage::new(Box::new(start_nodes(nodes, &settings, seed)?), Random::new(seed).branch(11));
    let result = Scheduler::new(&stage).finish(async {
        // A failure counts as a use of every channel, so this comes first.
        return_at_expiry(&stage).await?;
        let mut unconfirmed = 0;
        for round in 0..ROUNDS {
            unconfirmed += create_while_a_node_fails(&stage, round).await?;
        }
        fill_the_catalogue(&stage).await.map(|()| unconfirmed)
    });
    result.map_err(|reason| stage.describe_failure(seed, &reason))
}
