//! A script for each difference in the manual. A row that no longer shows a difference must be removed.

use std::collections::BTreeSet;

use serde_json::json;

use super::action::{Action, Caller, Request};
use super::pair::Pair;
use super::permitted::{self, COUNTS, LIFETIME, REFUSED};
use super::settings::initial_count;
use crate::sim::random::Random;
use crate::sim::shared::redis::Kind;

struct Example {
    name: &'static str,
    actions: Vec<Action>,
    /// Texts that only the node's clients observe, and that only the relays' clients observe.
    only_node: &'static str,
    only_relays: &'static str,
}

fn operator(relay: usize, target: &str, body: &str) -> Action {
    Action::Request(Request::new(Caller::Operator, target).on_relay(relay).body(body))
}

fn publish_as_user(relay: usize, messages: u64) -> Action {
    let request = Request::new(Caller::user("ada"), "POST /channels/room:1/messages").on_relay(relay);
    Action::Request(request.header("Content-Type", "application/x-ndjson").body("hi\n".repeat(messages as usize)))
}

fn examples() -> Vec<Example> {
    let example = |name, actions: &[Action], only_node, only_relays| Example {
        name,
        actions: actions.to_vec(),
        only_node,
        only_relays,
    };
    let subscribe = || operator(2, "GET /channels/room:1/stream", "");
    let publish = || operator(0, "POST /channels/room:1/messages", "hi");
    let get = || operator(0, "GET /channels/room:1", "");
    let edit = |namespace, field, value| Action::Edit { namespace, field, value };
    let flood = [publish_as_user(0, 3 * initial_count("maxMessageRate")), publish_as_user(1, 1)];
    let snapshot =
        [publish(), edit("room", "wildcards", json!(true)), operator(1, "GET /stream?channels=room:*&since=-1", "")];
    let missed_deletion = [
        publish(),
        subscribe(),
        Action::CutOff { relay: 2, is_cut_off: true },
        // Short waits have no strides, during which the relays would not renew their leases every second.
        Action::Wait { seconds: 5 },
        Action::Wait { seconds: 5 },
        operator(0, "DELETE /channels/room:1?everywhere=true", ""),
        Action::CutOff { relay: 2, is_cut_off: false },
        Action::Wait { seconds: 5 },
    ];
    let abandoned = [operator(1, "GET /channels/stream:ada:1/stream", ""), Action::Wait { seconds: 35 }];
    let webhook = operator(0, "POST /channels/room:1/hooks", r#"{"url":"https://endpoint/","verify":false}"#);
    let reset = [publish(), operator(0, "DELETE /reset", ""), get()];
    let no_history = [edit("room", "history", json!(null)), publish()];
    let reload = [publish(), edit("room", "history", json!({"size": 2})), get()];
    // The message expires between two scans.
    let raise = [
        edit("room", "history", json!({"ttl": "1s"})),
        Action::Wait { seconds: 3 },
        publish(),
        Action::Wait { seconds: 3 },
        edit("room", "history", json!({"ttl": "1h"})),
        operator(0, "PATCH /channels/room:1", r#"{"inherit":true}"#),
        operator(0, "GET /channels/room:1/messages", ""),
    ];
    let feed = r#"{"pattern":"pub-sub","history":true,"feed":{"channels":["room:*"],"events":["occupancy"]}}"#;
    let late_feed = [
        subscribe(),
        operator(0, "PUT /channels/feed:1", feed),
        operator(1, "GET /channels/feed:1/stream?since=all", ""),
    ];
    vec![
        example("quotas", &flood, r#""status":429"#, "-151"),
        example(COUNTS, &[subscribe(), publish()], r#""clients":1"#, r#""clients":0"#),
        example("deletion", &reset, r#""status":404"#, r#""messages":1"#),
        example("deletion", &missed_deletion, "4404", r#""event":"gap""#),
        example("history", &no_history, r#""cursor":null"#, r#""cursor":""#),
        example("history", &reload, r#""size":5"#, r#""size":2"#),
        example("history", &raise, r#""evicted":1"#, r#""data":"hi""#),
        example(LIFETIME, &abandoned, "4408", "4404"),
        example(LIFETIME, &[webhook], r#""status":404"#, r#""status":201"#),
        example("occupancy", &late_feed, "", "wrs.feed.occupied"),
        example("snapshots", &snapshot, r#""data":"hi""#, ""),
        example(
            REFUSED,
            &[publish(), operator(0, "PATCH /channels/room:1", r#"{"clientLimit":9}"#)],
            "clientLimit",
            "shared-channel",
        ),
        example(
            REFUSED,
            &[publish(), operator(0, "POST /channels/room:1/tokens", r#"{"may":["send"]}"#)],
            "token\":",
            "shared-channel",
        ),
    ]
}

impl Example {
    fn check(mut self) -> Result<(), String> {
        for (client, action) in self.actions.iter_mut().enumerate() {
            if let Action::Request(request) = action {
                request.client = client;
            }
        }
        let mut pair = Pair::start(Kind::Single, Random::new(0));
        let observed = pair.observe(&self.actions)?;
        let [node, relays] =
            observed.map(|side| side.values().map(|(_, value)| format!("{value}\n")).collect::<String>());
        let is_only_in =
            |text: &str, own: &str, other: &str| text.is_empty() || own.contains(text) && !other.contains(text);
        if is_only_in(self.only_node, &node, &relays) && is_only_in(self.only_relays, &relays, &node) {
            return Ok(());
        }
        Err(format!("no difference \"{}\":\n{}\nnode:\n{node}relays:\n{relays}", self.name, pair.trace()))
    }
}

/// Checks that the manual lists exactly the differences that the examples show.
///
/// # Errors
/// A row is unused or missing, or an example shows no difference.
pub fn check_listed_differences() -> Result<(), String> {
    let examples = examples();
    let shown: BTreeSet<_> = examples.iter().map(|example| example.name).collect();
    if shown != permitted::names() {
        return Err(format!("docs/spec/relays.md lists {:?}, and the examples show {shown:?}", permitted::names()));
    }
    let failures: Vec<_> = examples.into_iter().filter_map(|example| example.check().err()).collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}
