//! Renews the histories of the shared feeds that this node owns.
//!
//! A feed never expires. Without a renewal, the history of an idle one would, and its reader's cursor would then give a false gap.

use std::time::Duration;

use super::reads::{renewal, trim_after_read};
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::redis::scheduling::part::Part;
use crate::redis::scheduling::port::{Failure, Port};
use crate::redis::shard_request::History;
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, Reply};

/// An unused history lasts at least ten times as long, so a renewal that fails or falls between two owners is not repeated.
const INTERVAL: Duration = Duration::from_secs(60);

/// The engine limits the number of feeds.
#[derive(Debug, Default)]
pub(in crate::redis) struct FeedRenewals {
    port: Port<ChannelName>,
    due: Option<Time>,
}

impl Part for FeedRenewals {
    type Job = ChannelName;

    fn port(&mut self) -> &mut Port<ChannelName> {
        &mut self.port
    }

    fn build(&mut self, cx: &mut Context, name: &mut ChannelName) -> Option<Call> {
        // The call would create the history of a feed that has been deleted meanwhile.
        let limits = cx.definitions.feeds().find(|(feed, _)| **feed == *name)?.1.history?;
        Some(renewal(cx, &History { channel: ChannelId::NONE, name: name.clone(), limits }))
    }

    fn on_reply(&mut self, cx: &mut Context, name: ChannelName, reply: Result<&Reply, Failure>) {
        trim_after_read(cx, &name, reply.ok());
    }

    fn tick(&mut self, cx: &mut Context) {
        let due = *self.due.get_or_insert(cx.now + INTERVAL);
        if cx.now < due {
            return;
        }
        self.due = Some(cx.now + INTERVAL);
        for (name, _) in cx.definitions.feeds().filter(|(name, _)| cx.leases.owns(name.as_str(), cx.now)) {
            self.port.call(cx, cx.scripts.history_tag(name), name.clone());
        }
    }
}
