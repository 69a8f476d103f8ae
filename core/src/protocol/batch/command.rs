//! Runs the commands in a batch from the outbox's forwarder.

use std::sync::Arc;

use wrs_storage::protocol::{Cancellation, Written};

use super::new_tag;
use crate::api::json_message::JsonMessage;
use crate::api::message_key::cancel_key;
use crate::api::problem::{Problem, malformed};
use crate::auth::backend_response::Scope;
use crate::base::id::ChannelId;
use crate::base::versions::FORMAT_9_SINCE;
use crate::broker::bus::interface::{Notification, Tag};
use crate::model::name::ChannelRef;
use crate::model::storage::{StorageRequest, StorageResponse};
use crate::protocol::io::Io;
use crate::protocol::request::{check_escapes, needs_upgrade};

/// A command that waits for the broker.
#[derive(Debug)]
pub(super) enum Running {
    Cancel { queue: ChannelId, group: Arc<str>, key: u128, deleted: u64 },
    Recheck,
}

impl Running {
    /// The caller has checked the message's group against the channel.
    pub(super) fn cancel(io: &mut Io, queue: ChannelId, message: &JsonMessage) -> Result<(Tag, Self), Problem> {
        let Some((group, key)) = message.options.group().zip(message.options.key) else {
            return Err(malformed("A cancel needs a \"group\" and a \"key\"."));
        };
        if !io.broker.members().all_support(FORMAT_9_SINCE) {
            return Err(needs_upgrade());
        }
        let cancel = Running::Cancel { queue, group: group.clone(), key: cancel_key(key.name), deleted: 0 };
        let tag = new_tag(io);
        cancel.step(io, tag, None);
        Ok((tag, cancel))
    }

    pub(super) fn recheck(io: &mut Io, channel: ChannelRef, message: &JsonMessage) -> Result<(Tag, Self), Problem> {
        let ChannelRef::Name(name) = channel else {
            return Err(malformed("A recheck needs the name of a channel, such as \"room:42\"."));
        };
        check_escapes(io.broker, name.as_str())?;
        let tag = new_tag(io);
        io.broker.recheck(&mut io.cx, tag, &Scope { user: message.options.meta.user.clone(), channel: Some(name) });
        Ok((tag, Running::Recheck))
    }

    fn step(&self, io: &mut Io, tag: Tag, progress: Option<Cancellation>) {
        if let Running::Cancel { queue, group, key, .. } = self {
            let request = StorageRequest::CancelOnce { group: group.to_string(), key: *key, progress };
            io.broker.storage_request(&mut io.cx, tag, *queue, request);
        }
    }

    /// Returns the number of deleted tasks, or `None` if another notification follows.
    pub(super) fn on_broker(
        &mut self,
        io: &mut Io,
        tag: Tag,
        notification: Notification,
    ) -> Option<Result<u64, Problem>> {
        Some(match (&mut *self, notification) {
            (_, Notification::Rechecked(result)) => result.map(|_| 0).map_err(Problem::from),
            (_, Notification::Storage(StorageResponse::Failed(error))) => Err(Problem::storage(error)),
            (Running::Cancel { deleted, .. }, Notification::Storage(StorageResponse::Written(written))) => {
                if let Written::Cancelled(count, _) | Written::Count(count) = written {
                    *deleted += count;
                }
                let Written::Cancelled(_, progress) = written else { return Some(Ok(*deleted)) };
                self.step(io, tag, Some(progress));
                return None;
            }
            (command, other) => {
                debug_assert!(false, "{other:?} is not a response to {command:?}");
                return None;
            }
        })
    }

    /// Stops waiting for its result.
    pub(super) fn end(self, io: &mut Io, tag: Tag) {
        match self {
            Running::Cancel { .. } => io.broker.end_storage_requests(&mut io.cx, tag),
            Running::Recheck => io.broker.cancel_recheck(tag.key),
        }
    }
}
