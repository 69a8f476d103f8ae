//! Tracks and limits one shard's outgoing HTTP requests (*calls*), such as webhook deliveries.

use std::collections::BTreeMap;

use super::interface::Tag;
use crate::base::id::ChannelId;
use crate::effect::{Actions, Effect};
use crate::webhook::{CallId, HookId, UrlRequest};

/// The most requests in progress.
pub(crate) const CALLS_MAX: usize = 4_096;
/// No further request starts once those in progress take this much memory.
const CALL_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Copy, Debug)]
pub(in crate::broker) enum Caller {
    Webhook(ChannelId, HookId),
    Adapter(Tag),
    /// An adapter that calls a URL from the node's settings.
    Configured(Tag),
    /// An adapter that delivers a task.
    Task(Tag),
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Calls {
    /// Each request with the bytes that it counts towards `CALL_BYTES_MAX`.
    pending: BTreeMap<CallId, (Caller, usize)>,
    last: u64,
    bytes: usize,
}

impl Calls {
    /// Whether another request may start. Failing endpoints get half of the limits, so that they cannot starve the others.
    pub(in crate::broker) fn has_room(&self, is_failing: bool) -> bool {
        let share = if is_failing { 2 } else { 1 };
        self.pending.len() < CALLS_MAX / share && self.bytes < CALL_BYTES_MAX / share
    }

    pub(in crate::broker) fn start(&mut self, out: &mut Actions, caller: Caller, request: UrlRequest) -> CallId {
        // Adapters limit the size of their own requests.
        let bytes = if let Caller::Webhook(..) = caller { request.weight() } else { 0 };
        self.last += 1;
        self.bytes += bytes;
        let call = match caller {
            Caller::Configured(_) => CallId::configured(self.last),
            Caller::Task(_) => CallId::for_task(self.last),
            Caller::Webhook(..) | Caller::Adapter(_) => CallId(self.last),
        };
        self.pending.insert(call, (caller, bytes));
        out.emit(Effect::CallUrl { call, request: Box::new(request) });
        call
    }

    pub(in crate::broker) fn finish(&mut self, call: CallId) -> Option<Caller> {
        let (caller, bytes) = self.pending.remove(&call)?;
        self.bytes -= bytes;
        Some(caller)
    }

    pub(in crate::broker) fn cancel(&mut self, out: &mut Actions, call: CallId) {
        if self.finish(call).is_some() {
            out.emit(Effect::HangUp { call });
        }
    }
}
