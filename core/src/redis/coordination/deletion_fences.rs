//! Keeps another relay's request to delete a shared channel from overtaking the channel's last messages.
//!
//! In Redis Cluster, the request and the messages arrive from different primaries. So the request waits for a *fence* on the channel's
//! primary: a marker on the subscription connection that arrives after everything that was published there before.

use std::time::Duration;

use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::peer_message::relay::{RelayRequest, RequestId};
use crate::redis::connections::slots::{Address, slot_of};
use crate::redis::state::context::Context;

/// The longest wait. A connection that is silent for so long has ended, and its notifications are lost.
const WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Waiting {
    id: RequestId,
    request: RelayRequest,
    primary: Address,
    fence: u64,
    deadline: Time,
}

/// The deletion requests that wait for their fence. `relay_requests` limits how many requests are received.
#[derive(Debug, Default)]
pub(in crate::redis) struct DeletionFences {
    waiting: Vec<Waiting>,
}

/// Asks for a fence on the primary of the channel that a request deletes. Returns `None` if there is nothing to wait for.
fn request_fence(cx: &mut Context, request: &RelayRequest) -> Option<(Address, u64)> {
    let RelayRequest::Delete { channel } = request else { return None };
    if !cx.topology.is_cluster() {
        return None;
    }
    let name = ChannelName::parse(channel).ok()?;
    let primary = cx.topology.owner(slot_of(cx.scripts.history_tag(&name)))?.clone();
    let fence = cx.topology.topics(&primary)?.request_fence();
    Some((primary, fence))
}

impl DeletionFences {
    /// Returns the request unless it has to wait.
    pub(in crate::redis) fn admit(
        &mut self,
        cx: &mut Context,
        id: RequestId,
        request: RelayRequest,
    ) -> Option<RelayRequest> {
        let Some((primary, fence)) = request_fence(cx, &request) else { return Some(request) };
        self.waiting.push(Waiting { id, request, primary, fence, deadline: cx.now + WAIT_MAX });
        None
    }

    /// Takes the requests that need not wait any longer.
    pub(in crate::redis) fn take_ready(&mut self, cx: &mut Context) -> Vec<(RequestId, RelayRequest)> {
        let is_ready = |waiting: &mut Waiting| {
            cx.now >= waiting.deadline
                || cx.topology.topics(&waiting.primary).is_none_or(|topics| topics.fences() >= waiting.fence)
        };
        self.waiting.extract_if(.., is_ready).map(|waiting| (waiting.id, waiting.request)).collect()
    }
}
