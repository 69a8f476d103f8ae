//! Sends presence lists (the users on a channel) to a multiplexed connection. A *part* is a page of a list, or a run of changes to it.
//!
//! When N users join at once, each receives a list of N users. Connections that read the same part therefore share its encoding. Once the
//! work allowance of an event loop iteration is used up, the remaining connections are served by deferred tasks.

use bytes::{Bytes, BytesMut};

use super::ID;
use super::event::{Event, User};
use super::session::{Format, Session};
use crate::api::Response;
use crate::broker::bus::interface::{Key, Tag};
use crate::broker::presence::{PresenceChange, PresencePart};
use crate::protocol::page_cache::PageKey;
use crate::protocol::tasks::Task;

/// Parts are sent while fewer bytes than this are unsent.
pub(super) const UNSENT_BYTES_LIMIT: usize = 64 << 10;
/// Approximate size of a user or a change in a part, apart from the id and the info.
const ENTRY_BYTES: usize = 32;
/// The work of encoding one byte, in the unit of an `Allowance`.
const ENCODE_COST: usize = 8;

/// Encodes changes of presence.
pub(super) fn encode_changes(format: &Format, channel: &str, changes: &[PresenceChange]) -> Bytes {
    let mut out = BytesMut::new();
    for change in changes {
        let event = match change {
            PresenceChange::Join(member) => Event::Join { channel, user: User::new(member) },
            PresenceChange::Leave(member) => Event::Leave { channel, user: &member.user },
            PresenceChange::State(change) => {
                let state = change.state.value.as_deref().and_then(|value| serde_json::from_str(value).ok());
                Event::State { channel, user: &change.member.user, member: change.state.id, state }
            }
        };
        format.behavior.put_event(&mut out, &event);
    }
    out.freeze()
}

fn encode_part(format: &Format, channel: &str, part: &PresencePart) -> Bytes {
    match part {
        PresencePart::List { users, more } => {
            let users = users.iter().map(|member| User::new(member)).collect();
            format.encode_event(&Event::Presence { channel, users, more: *more })
        }
        PresencePart::Changes(changes) => encode_changes(format, channel, changes),
    }
}

impl Session<'_, '_> {
    pub(super) fn on_presence_ready(&mut self, key: Key) {
        if let Some(subscription) = self.client.subscriptions.by_key(key) {
            subscription.has_presence_parts = true;
            self.pace();
        }
    }

    fn wants_presence_part(&self) -> bool {
        self.client.unsent.total() < UNSENT_BYTES_LIMIT
            && self.client.subscriptions.iter().any(|subscription| subscription.has_presence_parts)
    }

    /// Sends the parts for which the connection has room, now or in a task.
    pub(super) fn pace_presence(&mut self) {
        if self.client.awaits_presence_turn || !self.wants_presence_part() {
            return;
        }
        if self.io.services.tasks.has_allowance(self.io.cx.now) {
            let work = self.send_presence_parts();
            self.io.services.tasks.spend(self.io.cx.now, work);
        } else {
            self.client.awaits_presence_turn = true;
            self.io.spawn(Task::Adapter(Tag { adapter: ID, key: self.client.key() }));
        }
    }

    /// Runs the task of [`Session::pace_presence`], if there is one. Returns the work done.
    pub(super) fn on_presence_turn(&mut self) -> usize {
        if !std::mem::take(&mut self.client.awaits_presence_turn) || self.ending.is_some() {
            return 0;
        }
        let work = self.send_presence_parts();
        self.pace();
        work
    }

    /// Returns the work done.
    fn send_presence_parts(&mut self) -> usize {
        let mut work = 0;
        while self.client.unsent.total() < UNSENT_BYTES_LIMIT {
            let Some(subscription) =
                self.client.subscriptions.rotation(None).find(|subscription| subscription.has_presence_parts)
            else {
                break;
            };
            let Some(part) = self.io.broker.next_presence_part(&subscription.sender(&self.client.info.sender)) else {
                subscription.has_presence_parts = false;
                continue;
            };
            let format = self.client.format;
            let label = subscription.label(self.io.cx.config);
            let length = part.len() * ENTRY_BYTES + part.text_bytes();
            let key = PageKey::Presence(format.behavior.encoding(false), part.clone());
            let encode = |_: &mut _| Response::body("", encode_part(format, &label, &part));
            let (Response { body, .. }, encoded) = self.io.cached_page(subscription.channel, length, key, encode);
            work += body.len() + encoded * ENCODE_COST;
            self.client.unsent.add_replayed(body.len());
            self.send_encoded(body);
        }
        work
    }
}
