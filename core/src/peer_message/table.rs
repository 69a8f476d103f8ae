//! The wire format of the messages between nodes: the *tag*, or leading bytes, that identifies each type of message on a link.
//!
//! The variants are documented at their enums: `link` lists those of `LinkMessage`, and each of the `groups` those of the enum in its
//! parentheses. The `Named` groups serve the Pusher protocol's channels and SockJS sessions.
//!
//! A row gives a message's tag and its fields in the order in which they are written. Rows never change, and tags are never reused.
//! A duplicate tag is an unreachable pattern, which the compiler reports.
//!
//! To add a message, add a row to [`Unicast`] or [`Broadcast`], and handle it in `broker/dispatch/addressed.rs`. A node drops the
//! tags that it does not know, so check the destination's protocol version if you need a response.

use bytes::{Bytes, BytesMut};

use super::LinkMessage;
use super::codec::Part;
use super::directory::{LocalUse, Usage};
use super::ephemeral::{CacheMiss, EphemeralBroadcast, EphemeralUnicast};
use super::feeds::FeedMessage;
use super::field::{Field, Sink, Tagged, read_after_tag};
use super::history::HistoryNotice;
use super::keys::KeyMessage;
use super::macros::{table, tagged};
use super::operator::OperatorMessage;
use super::presence::{PresenceBroadcast, PresenceUnicast};
use super::records::RecordsPart;
use super::storage::StorageMessage;
use super::summary::NodeSummary;
use super::webhooks::WebhookWait;
use super::wildcards::WildcardMessage;
use crate::base::id::{ChannelId, ClientId, NodeSession, ShardId};
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::codec::compact::Reader;

table! {
    // The first byte of a message. A node closes the link at one that it does not know, so add new messages to the enums below.
    link {
        1 Admit { client, channel, pull, epoch }
        2 Admission { client, verdict, epoch, position }
        3 Leave { client, channel }
        4 Interest { channel }
        5 InterestNoted { channel }
        6 Disinterest { channel, active }
        7 QueryActivity { ticket, channels }
        8 Activities { ticket, activities }
        9 Publish { channel, from, back, frames }
        10 Assign { channel, from, rule, count, number, epoch }
        11 Assigned { to, number, epoch, result }
        12 Deliver { channel, from, to, assigned }
        13 OriginGone { client }
        14 Reported { epoch, ledger, more }
        15 Credit { bytes }
        16 StepStopped { step, session, epoch }
        17 Put { channel, epoch, put }
        18 Committed { to, channel, number, end }
        19 Read { channel, epoch, request }
        20 Page { to, channel, epoch, page }
        21 Live { channel, epoch, live }
        22 Unfollow { channel, from, epoch, ticket }
        23 Logs { epoch, logs }
        24 Fetch { to, primary, channel, epoch }
        25 LogChunk { to, from, channel, epoch, chunk }
        26 Replicate { to, channel, epoch, batch }
        27 Replicated { to, channel, epoch, end }
        28 Drop { to, primary, channel, epoch }
        29 Dropped { to, from, channel, epoch }
        30 Barrier { to, origin, ticket }
        31 Offsets { to, channel, epoch, offsets }
        32 ReplicateOffset { to, primary, channel, epoch, consumer_offset }
        33 OffsetReplicated { to, channel, epoch, hook }
        34 QueryHooks { channel, epoch, from, ticket }
        35 HookStates { to, ticket, states }
        36 EncodedBroadcast { channel, from, payload }
        37 EncodedUnicast { to, from, payload }
    }

    /// A message to one shard. On a link it is the payload of a `LinkMessage::EncodedUnicast`.
    enum Unicast {
        /// Closes all connections of the Pusher user with this `#server-to-user-` channel.
        [0x0E] TerminateUser(user: ChannelId)
        [0x50] Operator(message: Box<OperatorMessage>)
        /// To a replica or a new primary.
        [0x60] RetryAfter(wait: WebhookWait)
        [0x61] CacheMiss(miss: CacheMiss)
        /// Before the first `LinkMessage::LogChunk` of a log.
        [0x62] Records(channel: ChannelId, epoch: u64, part: Box<RecordsPart>)
        /// To shard 0 of every node: asks the backend again for a user's rights, those on a channel, or both.
        [0xA0, 1] Recheck(ticket: u64, user: Option<String>, channel: Option<ChannelName>)
        [0xA0, 2] Rechecked(ticket: u64, checked: u64, ended: u64)
        /// The node runs too many rechecks.
        [0xA0, 3] RecheckRefused(ticket: u64)
        /// To a bridged channel's owner: asks for `BridgeReady`.
        [0xB0, 5] BridgeQuery(name: ChannelName)
        /// From the owner: the channel's subscribers need not wait any longer.
        [0xB0, 6] BridgeReady(name: ChannelName)
        /// From a node that stops: asks for `Flushed` once no message in memory waits for the shard's feeds, or for its webhooks.
        [0xC5, 1] Flush(ticket: u64, is_for_webhooks: bool)
        [0xC5, 2] Flushed(ticket: u64)
        /// To shard 0 of the other nodes: the subscriber counts and last uses of some channels.
        [0xD0, 1] Usage(list: Vec<Usage>)
        /// To a channel's owner: subscribers that count towards a new client limit.
        [0xD0, 2] Subscribers(channel: ChannelId, epoch: u64, clients: Vec<ClientId>)
        /// To a history's primary: asks for `HistorySize`.
        [0xD0, 3] HistorySizeQuery(ticket: u64, channel: ChannelId)
        [0xD0, 4] HistorySize(ticket: u64, channel: ChannelId, messages: u64, bytes: u64)
        /// To shard 0 of every node, and from there to its siblings: sets a fence on channels that may be deleted, and asks for `Fenced`.
        [0xD0, 5] Fence(ticket: u64, channels: Vec<ChannelId>)
        [0xD0, 6] Fenced(ticket: u64, uses: Vec<LocalUse>)
        /// Lifts the sender's fence.
        [0xD0, 7] Unfence(channels: Vec<ChannelId>)
        /// To shard 0 of the other nodes, which passes it on to its siblings.
        [0xE0] Summary(summary: NodeSummary)
    } groups {
        Ephemeral(EphemeralUnicast) {
            [0x01] QueryMembers(id, channel)
            [0x02] Members(id, channel, more, members)
            [0x03] QueryChannels(id, app, channels)
            [0x04] Channels(id, more, channels)
            [0x05] CacheEvent(channel, time, frame)
            [0x06] QueryCached(id, channel)
            [0x07] Cached(id, channel, time, frame)
            [0x08] SessionOutput(serial, is_last, lines)
            [0x09] Occupies(channel, is_known, app, name)
            [0x0A] Vacates(channel)
            [0x0B] MemberJoined(channel, is_known, client, user)
            [0x0C] MemberLeft(channel, client)
            [0x0D] LostWithOwner(channel, user)
        }
        Presence(PresenceUnicast) {
            [0x42] Request(request)
            [0x43] Response(response)
            [0x45] ResponseWithStates(response, states)
        }
        Wildcard(WildcardMessage) {
            [0xB1, 1] Announce(epoch, ticket, changes)
            [0xB1, 2] Announced(ticket)
            [0xB1, 3] Batch(batch)
            [0xB1, 4] Read(epoch, ticket, channels)
            [0xB1, 5] Values(ticket, values, again)
        }
        Storage(StorageMessage) {
            [0x70] Input(input)
            [0x71] Output(output)
            [0x72] Notice(notice)
        }
        History(HistoryNotice) {
            [0x80] Usage(bytes)
            [0x81] Limit(bytes)
            [0x82] ShardReplicated(epoch)
            [0x83] NodeReplicated(epoch)
        }
        Key(KeyMessage) {
            [0xC4, 1] Reserve(round, claim)
            [0xC4, 2] Verdict(round, verdict)
            [0xC4, 3] Release(round, settlement)
        }
        Feed(FeedMessage) {
            [0xF0, 1] Positions(feed, positions)
            [0xF0, 2] Watch(feed, watch)
            [0xF0, 3] Report(feed, report)
            [0xF0, 4] Overflow(feed, round)
            [0xF0, 5] Changed(feed, rows)
            [0xF0, 6] List(feed, ticket, after, limit)
            [0xF0, 7] Listed(ticket, rows, more)
            [0xF0, 8] SourceInMemory(feed)
            [0xF0, 9] Marked(feed)
        }
    }

    /// A message to every shard with subscribers on a channel. On a link it is the payload of a `LinkMessage::EncodedBroadcast`.
    enum Broadcast {
        /// From a bridged channel's owner: messages may be missing.
        [0xB0, 7] BridgeGap
    } groups {
        Ephemeral(EphemeralBroadcast) {
            [0x01] Joined(member)
            [0x02] Left
            [0x03] Event(except, frames)
            // Releases before 0.11 used 0x04.
            [0x05] SessionInput(text)
            [0x06] PollAttached(request, is_stream)
            [0x07] PollDetached(request, is_aborted)
        }
        Presence(PresenceBroadcast) {
            [0x40] Joined(attendee)
            [0x41] Left
            [0x44] State(state)
        }
    }
}

impl Unicast {
    /// Encodes the message for a link. Returns `None` if a list exceeds [`LIST_MAX`](super::LIST_MAX).
    pub(crate) fn to_link_message(
        &self,
        to: (NodeSession, ShardId),
        from: (NodeSession, ShardId),
    ) -> Option<LinkMessage> {
        Some(LinkMessage::EncodedUnicast { to, from, payload: self.try_to_bytes()? })
    }
}

impl Broadcast {
    /// Encodes the message for a link. That cannot fail, because no broadcast has a list.
    pub(crate) fn to_link_message(&self, channel: ChannelId, from: ClientId) -> LinkMessage {
        debug_assert_eq!(self.size().longest_list, None);
        LinkMessage::EncodedBroadcast { channel, from, payload: self.to_bytes() }
    }
}
