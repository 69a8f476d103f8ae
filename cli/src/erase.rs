//! `wrs erase`: makes every node erase deleted data from its data directory now, and waits for that.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Deserialize;

use crate::failure::Failure;
use crate::grammar::Grammar;
use crate::limits::REQUEST_TIMEOUT;
use crate::node::{Node, within};
use crate::stderr::note;
use crate::stdio::Output;

/// The grammar of `erase`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "erase",
    about: "Makes every node remove from its data directory what clients can no longer read, without waiting for \
            WRS_ERASE_WITHIN. It shows the progress, and succeeds only when all nodes have finished. It deletes nothing \
            that clients can read. Requires the API token.",
    ..Grammar::PLAIN
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A node may be silent for this long, as during an election or a restart.
const SILENCE_MAX: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct Progress {
    data: Vec<NodeProgress>,
    missing: Vec<String>,
}

#[derive(Deserialize)]
struct NodeProgress {
    id: String,
    node: String,
    state: String,
    percent: u64,
    kept: Option<Kept>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Kept {
    awaited_channels: u64,
    orphans: u64,
    unused_stores: u64,
    has_engine: bool,
}

impl NodeProgress {
    fn has_failed(&self) -> bool {
        self.state == "failed"
    }

    fn describe(&self) -> String {
        match &*self.state {
            // Steps of ten keep the output short.
            "rewriting" => format!("rewriting, {}%", self.percent / 10 * 10),
            state => state.replace('-', " "),
        }
    }
}

impl Progress {
    /// Says what clients cannot read, and the nodes keep nevertheless.
    fn kept(&self) -> Vec<String> {
        let all = || self.data.iter().filter_map(|row| Some((&row.node, row.kept?)));
        let most = |count: fn(Kept) -> u64| all().map(|(_, kept)| count(kept)).max().filter(|count| *count > 0);
        let awaited = most(|kept| kept.awaited_channels)
            .map(|count| format!("deleted channels whose messages a feed still needs: {count}"));
        let orphans = most(|kept| kept.orphans)
            .map(|count| format!("stored channels that the cluster does not list (storage-orphans): {count}"));
        let unused = all().filter(|(_, kept)| kept.unused_stores > 0).map(|(node, kept)| {
            format!("unused stores on node {node}, such as partition-0/aside-1: {}", kept.unused_stores)
        });
        let engine = all().any(|(_, kept)| kept.has_engine).then(|| "the files of Redis (WRS_ENGINE)".to_owned());
        awaited
            .into_iter()
            .chain(orphans)
            .chain(unused)
            .chain(engine)
            .map(|line| format!("not erased: {line}"))
            .collect()
    }

    fn problems(&self) -> Vec<String> {
        let missing = self.missing.iter().map(|node| format!("node {node} cannot be reached"));
        let failed = self.data.iter().filter(|row| row.has_failed());
        missing.chain(failed.map(|row| format!("node {} cannot use its replica (see its log)", row.node))).collect()
    }
}

async fn request(node: &Node, path: &str) -> Result<Progress, Failure> {
    let response =
        within(REQUEST_TIMEOUT, &format!("the request to {node}"), node.exchange("POST", path, None)).await?;
    serde_json::from_value(response.success()?)
        .map_err(|_| Failure::refused("the response contains no progress: is this a wrs node?"))
}

/// Starts an erasure, and follows it until every node that responds has finished or failed.
pub(crate) async fn run(node: Node) -> Result<(), Failure> {
    let mut progress = request(&node, "/erasures").await?;
    let path = progress.data.first().map_or("/erasures".to_owned(), |row| format!("/erasures/{}", row.id));
    let (mut shown, mut complete_at) = (BTreeMap::new(), Instant::now());
    loop {
        for row in &progress.data {
            let text = row.describe();
            if shown.insert(row.node.clone(), text.clone()).as_ref() != Some(&text) {
                note(&format!("node {}: {text}", row.node));
            }
        }
        let has_ended = progress.data.iter().all(|row| row.kept.is_some() || row.has_failed());
        if has_ended && (progress.missing.is_empty() || complete_at.elapsed() >= SILENCE_MAX) {
            break;
        }

        let responded_at = Instant::now();
        progress = loop {
            smol::Timer::after(POLL_INTERVAL).await;
            match request(&node, &path).await {
                Err(_) if responded_at.elapsed() < SILENCE_MAX => {}
                result => break result?,
            }
        };
        if progress.missing.is_empty() {
            complete_at = Instant::now();
        }
    }

    let (mut lines, problems) = (progress.kept(), progress.problems());
    if problems.is_empty() {
        lines.push("deleted data is erased on every node".to_owned());
    }
    if !lines.is_empty() {
        Output::new().last(lines.join("\n").as_bytes()).await?;
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(Failure::refused(format!("deleted data may remain, because {}; run this again later", problems.join(", and "))))
}
