//! Two nodes differ in `max-message-size`, so that one gets a message which its link cannot carry.
//!
//! The other node gives no credit for a message that was never sent. Unless the sender returns that credit itself, the window between the
//! two stays full, and its publishers stay paused.

use serde_json::json;

use super::plan::{Aim, Plan};
use super::{driven, servers};
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::shared::differential::settings;
use crate::sim::stage::subscription::{Subscription, Transport};
use crate::sim::stage::{Check, Scheduler, Stage, ensure};
use crate::sim::{Random, SECOND};

/// More than a link carries by default.
pub(super) const LARGE_BYTES: usize = 9 << 20;
const PATIENCE: u64 = 10 * SECOND;

/// Runs one seed.
///
/// # Errors
/// The second node no longer sends to the first.
pub fn run(seed: u64) -> Check {
    let history = json!({"pattern": "pub-sub", "history": {"bytes": 2 * LARGE_BYTES}});
    let variables = settings::variables_without_quotas(&json!({"large": history, "small": {"pattern": "pub-sub"}}));
    let plan = Plan { aim: Aim { uneven_limits: true, ..Aim::default() }, ..servers::plan_nodes(2, &variables, seed)? };
    let stage = Stage::new(Box::new(driven::form(Plan { shards: vec![1; 2], ..plan })?), Random::new(seed).branch(8));
    let result = Scheduler::new(&stage).finish(publish(&stage));
    result.map_err(|reason| stage.describe_failure(seed, &reason))
}

async fn publish(stage: &Stage) -> Check {
    // If the second node is the primary, it cannot copy the message to the first, and never confirms it.
    for number in 0.. {
        ensure!(number < 8, "the second node is the primary of no channel");
        let exchange = stage.manage(0, &format!("POST /channels/large:{number}/messages"), &"x".repeat(LARGE_BYTES));
        if exchange.response(PATIENCE).await.status != 200 {
            break;
        }
    }
    let mut subscription = Subscription::start(stage, 0, Transport::Multiplexed, "small:1", API_TOKEN, None);
    subscription.next(stage.now() + PATIENCE).await.map_err(|code| format!("the subscriber got {code}"))?;
    let publisher = stage.websocket_on(1, "/channels/small:1/connect", API_TOKEN).await?;
    for number in 0..3 {
        publisher.send(&json!(number));
        subscription.next(stage.now() + PATIENCE).await.map_err(|_| format!("message {number} does not arrive"))?;
    }
    Ok(())
}
