//! A simulated HTTP endpoint to which a work queue pushes its tasks.

use std::collections::BTreeSet;

use serde_json::Value;
use wrs_core::host::{UrlRequest, UrlResponse};

use crate::sim::{MILLI, Random};

pub(super) const GROUPS: u64 = 3;

/// A response and its delay, or `None` if the endpoint never responds.
type DelayedResponse = Option<(u64, Result<UrlResponse, String>)>;

/// The webhook's endpoint. Task `n` is in group `n % GROUPS`, and every tenth task is rejected permanently.
///
/// Invariant: a task arrives only after the previous task of its group is settled.
pub(super) struct Endpoint {
    random: Random,
    pub(super) is_reliable: bool,
    /// The tasks that it has accepted or permanently rejected.
    pub(super) settled: BTreeSet<u64>,
}

impl Endpoint {
    pub(super) fn new(random: Random) -> Self {
        Endpoint { random, is_reliable: false, settled: BTreeSet::new() }
    }

    pub(super) fn on_request(&mut self, request: &UrlRequest) -> Result<DelayedResponse, String> {
        let respond = |status, body: &[u8]| Ok(UrlResponse { status, retry_after: None, body: body.to_vec() });
        if let Some((_, rest)) = String::from_utf8_lossy(&request.bytes[0]).split_once("challenge=") {
            return Ok(Some((MILLI, respond(200, rest.split(' ').next().unwrap_or_default().as_bytes()))));
        }
        let body: Value = serde_json::from_slice(&request.bytes[1]).map_err(|error| error.to_string())?;
        let task: u64 =
            body["data"]["data"].as_str().and_then(|text| text.parse().ok()).ok_or(format!("{body} is not a task"))?;
        // Permitted by docs/queues.md#guarantees: a task can arrive again, so only its predecessor is checked.
        if let Some(earlier) = task.checked_sub(GROUPS).filter(|earlier| !self.settled.contains(earlier)) {
            return Err(format!("task {task} overtakes task {earlier} of its group"));
        }
        let delay = self.random.below(900 * MILLI);
        let response = match if self.is_reliable { u64::MAX } else { self.random.below(20) } {
            0 => return Ok(None),
            1 => Err("cannot connect".to_owned()),
            2 | 3 => respond(500, b""),
            _ => {
                self.settled.insert(task);
                if task % 10 == 9 { respond(422, UrlResponse::DEAD) } else { respond(204, b"") }
            }
        };
        Ok(Some((delay, response)))
    }
}
