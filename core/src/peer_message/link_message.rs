//! The messages between shards that can cross nodes. `table` has their tags and the order of their fields.
//!
//! An *epoch* is a period with a fixed set of live nodes. In each, one shard is a channel's *owner*, which admits clients and assigns
//! messages. The owner of a channel with a history is its *primary*, and copies the history's *log* to a *replica*.
//!
//! A payload comes last and has no length prefix. Decoding slices it from the input, and encoding does not copy it if it is large.

use bytes::{BufMut, Bytes, BytesMut};

use super::field::QUEUE_OVERHEAD;
use super::{
    Activity, AssignedBatch, AssignedMessage, AssignmentResult, AssignmentRule, Count, HookState, Ledger, Live,
    LogChunk, LogReport, Page, PageRequest, Put, ReplicatedBatch, Step, Ticket, WebhookOffset,
};
use crate::auth::admission::Verdict;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ClientId, FIRST_SHARD, NodeSession, ShardId};
use crate::base::time::Time;
use crate::codec::compact::Reader;
use crate::webhook::HookId;

/// A peer message that can cross nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LinkMessage {
    /// To a channel's owner, after shard 0 has counted the client: requests admission.
    Admit {
        /// The new client.
        client: ClientId,
        /// The channel it joins.
        channel: ChannelId,
        /// Whether it joins the round-robin queue.
        pull: bool,
        /// The requester's epoch. An owner in a later epoch drops the request, which is then repeated.
        epoch: u64,
    },
    /// To the client's shard: the response to `Admit`.
    Admission {
        /// The new client.
        client: ClientId,
        /// Whether it was admitted.
        verdict: Verdict,
        /// The epoch of the decision. The response is void once that epoch is sealed.
        epoch: u64,
        /// The client's queue position, if it is in the queue.
        position: Option<u64>,
    },
    /// To the owner: an admitted client has left.
    Leave {
        /// The client that left.
        client: ClientId,
        /// The channel it left.
        channel: ChannelId,
    },

    /// This shard or node now has subscribers on a channel. A shard tells the channel's directory and shard 0, and shard 0
    /// tells the other nodes. Acknowledged with `InterestNoted`.
    Interest {
        /// The channel.
        channel: ChannelId,
    },
    /// Acknowledges `Interest`.
    InterestNoted {
        /// The channel.
        channel: ChannelId,
    },
    /// To the same peers: this shard or node no longer has subscribers on a channel.
    Disinterest {
        /// The channel.
        channel: ChannelId,
        /// The time of the last message. Encoded as an age between nodes.
        active: Time,
    },

    /// A statistics query for the client count and last message time of each channel.
    QueryActivity {
        /// The request id.
        ticket: Ticket,
        /// The channels to report on.
        channels: Vec<ChannelId>,
    },
    /// The response to `QueryActivity`.
    Activities {
        /// The request id.
        ticket: Ticket,
        /// One result per channel, in request order.
        activities: Vec<Activity>,
    },

    /// A batch for all subscribers on the receiving shard.
    Publish {
        /// The channel.
        channel: ChannelId,
        /// The publisher.
        from: ClientId,
        /// Whether the publisher is among the recipients.
        back: bool,
        /// Complete server frames, concatenated.
        frames: Bytes,
    },
    /// To the owner: requests round-robin assignments for a batch.
    Assign {
        /// The channel.
        channel: ChannelId,
        /// The publisher, whose shard holds the batch.
        from: ClientId,
        /// The assignment rule.
        rule: AssignmentRule,
        /// The number of messages.
        count: Count,
        /// The batch's number on the publisher's shard.
        number: u64,
        /// The requester's epoch. An owner in a later epoch drops the request, which is then repeated.
        epoch: u64,
    },
    /// The response to `Assign`.
    Assigned {
        /// The requesting shard.
        to: (NodeSession, ShardId),
        /// The batch's number on that shard.
        number: u64,
        /// The epoch in which the assignments were made. They are void in any other.
        epoch: u64,
        /// The assignments.
        result: AssignmentResult,
    },
    /// Messages for individual clients of one shard.
    Deliver {
        /// The channel.
        channel: ChannelId,
        /// The publisher.
        from: ClientId,
        /// The recipients' shard.
        to: (NodeSession, ShardId),
        /// The messages and their recipients.
        assigned: AssignedBatch,
    },
    /// To the publisher's shard: a reply's recipient has disconnected or is not on the channel.
    OriginGone {
        /// The publisher of the reply.
        client: ClientId,
    },

    /// Between nodes, on shard 0, at an epoch change: the state that the other node needs for the channels it now owns.
    Reported {
        /// The new epoch.
        epoch: u64,
        /// The reported state.
        ledger: Box<Ledger>,
        /// Whether another part follows.
        more: bool,
    },
    /// Grants flow control credit.
    Credit {
        /// The number of bytes processed.
        bytes: usize,
    },
    /// The sender has stopped performing `step` for earlier epochs. Each shard sends this to its siblings, and the node
    /// sends it to the other nodes once all its shards have.
    StepStopped {
        /// The step that has stopped.
        step: Step,
        /// The sender's node session.
        session: NodeSession,
        /// The new epoch.
        epoch: u64,
    },

    /// To the primary: appends a batch to a history.
    Put {
        /// The channel.
        channel: ChannelId,
        /// The requester's epoch. A primary in a later epoch drops the request, which is then repeated.
        epoch: u64,
        /// The batch.
        put: Box<Put>,
    },
    /// To the publisher's shard: a batch is committed and survives the failure of any one node.
    Committed {
        /// The publisher's shard.
        to: (NodeSession, ShardId),
        /// The channel.
        channel: ChannelId,
        /// The batch's sequence number on that shard.
        number: u64,
        /// The cursor after its last message.
        end: Cursor,
    },
    /// To the primary: requests a page of a history.
    Read {
        /// The channel.
        channel: ChannelId,
        /// The requester's epoch. A primary in a later epoch drops the request, which is then repeated.
        epoch: u64,
        /// The page request.
        request: Box<PageRequest>,
    },
    /// The response to `Read`.
    Page {
        /// The requesting shard.
        to: (NodeSession, ShardId),
        /// The channel.
        channel: ChannelId,
        /// The primary's epoch. The response is void in any other.
        epoch: u64,
        /// The requested page.
        page: Box<Page>,
    },
    /// To the shards of one node that have live subscribers: newly committed messages.
    Live {
        /// The channel.
        channel: ChannelId,
        /// The primary's epoch. The message is void in any other.
        epoch: u64,
        /// The messages and their destination shards.
        live: Box<Live>,
    },
    /// To the primary: this shard no longer has live subscribers.
    Unfollow {
        /// The channel.
        channel: ChannelId,
        /// The sending shard.
        from: (NodeSession, ShardId),
        /// The epoch in which the primary was pushing messages to it.
        epoch: u64,
        /// The latest request that subscribed the shard. A subscription by a later request stays in effect.
        ticket: Ticket,
    },

    /// Between nodes, on shard 0, before the last `Reported`: the logs of histories whose primary is now on the other node.
    Logs {
        /// The new epoch.
        epoch: u64,
        /// The logs and the shards that have them.
        logs: Vec<LogReport>,
    },
    /// To a shard with a log: requests its transfer to the new primary.
    Fetch {
        /// The shard with the log.
        to: (NodeSession, ShardId),
        /// The primary.
        primary: (NodeSession, ShardId),
        /// The channel.
        channel: ChannelId,
        /// The primary's epoch.
        epoch: u64,
    },
    /// To a primary that sent `Fetch`, or to its replica: one chunk of a log transfer.
    LogChunk {
        /// The destination shard.
        to: (NodeSession, ShardId),
        /// The sending shard.
        from: (NodeSession, ShardId),
        /// The channel.
        channel: ChannelId,
        /// The sender's epoch.
        epoch: u64,
        /// The chunk.
        chunk: Box<LogChunk>,
    },
    /// To the replica: replicates a batch with its offsets.
    Replicate {
        /// The replica.
        to: (NodeSession, ShardId),
        /// The channel.
        channel: ChannelId,
        /// The primary's epoch.
        epoch: u64,
        /// The batch.
        batch: Box<ReplicatedBatch>,
    },
    /// To the primary: the replica has all messages up to `end`.
    Replicated {
        /// The primary.
        to: (NodeSession, ShardId),
        /// The channel.
        channel: ChannelId,
        /// The epoch in which the primary sent them.
        epoch: u64,
        /// The cursor after the last message.
        end: Cursor,
    },
    /// To a shard that is neither primary nor replica: drops its log.
    Drop {
        /// The shard with the log.
        to: (NodeSession, ShardId),
        /// The primary.
        primary: (NodeSession, ShardId),
        /// The channel.
        channel: ChannelId,
        /// The primary's epoch.
        epoch: u64,
    },
    /// The response to `Drop`.
    Dropped {
        /// The primary.
        to: (NodeSession, ShardId),
        /// The shard that had the log.
        from: (NodeSession, ShardId),
        /// The channel.
        channel: ChannelId,
        /// The epoch of the request.
        epoch: u64,
    },

    /// A round-trip barrier. When it returns, the other shard has processed all earlier messages and their responses
    /// have arrived.
    Barrier {
        /// The current destination.
        to: (NodeSession, ShardId),
        /// The shard that started the round trip. Equals `to` on the way back.
        origin: (NodeSession, ShardId),
        /// The request id.
        ticket: Ticket,
    },

    /// To the destination of a log transfer, before the log: the consumer offsets of the channel's webhooks.
    Offsets {
        /// The destination shard.
        to: (NodeSession, ShardId),
        /// The channel.
        channel: ChannelId,
        /// The sender's epoch.
        epoch: u64,
        /// The offset of each webhook.
        offsets: Vec<WebhookOffset>,
    },
    /// To the replica: replicates a webhook's consumer offset before the next delivery.
    ReplicateOffset {
        /// The replica.
        to: (NodeSession, ShardId),
        /// The primary, which waits for the acknowledgement.
        primary: (NodeSession, ShardId),
        /// The channel.
        channel: ChannelId,
        /// The primary's epoch.
        epoch: u64,
        /// The consumer offset.
        consumer_offset: WebhookOffset,
    },
    /// To the primary: acknowledges `ReplicateOffset`.
    OffsetReplicated {
        /// The primary.
        to: (NodeSession, ShardId),
        /// The channel.
        channel: ChannelId,
        /// The epoch in which the primary sent the offset.
        epoch: u64,
        /// The webhook.
        hook: HookId,
    },
    /// To the primary: requests the status of a channel's webhooks.
    QueryHooks {
        /// The channel.
        channel: ChannelId,
        /// The requester's epoch. A primary in a later epoch drops the request, which is then repeated.
        epoch: u64,
        /// The requesting shard.
        from: (NodeSession, ShardId),
        /// The request id.
        ticket: Ticket,
    },
    /// The response to `QueryHooks`.
    HookStates {
        /// The requesting shard.
        to: (NodeSession, ShardId),
        /// The request id.
        ticket: Ticket,
        /// The status of each webhook.
        states: Vec<HookState>,
    },

    /// An encoded broadcast to every shard with subscribers on a channel. The core uses it only on links.
    EncodedBroadcast {
        /// The channel.
        channel: ChannelId,
        /// The client that caused it.
        from: ClientId,
        /// The payload.
        payload: Bytes,
    },
    /// An encoded unicast to one shard. The core uses it only on links.
    EncodedUnicast {
        /// The destination shard.
        to: (NodeSession, ShardId),
        /// The sending shard.
        from: (NodeSession, ShardId),
        /// The payload.
        payload: Bytes,
    },
}

/// The destination of a peer message that is routed by its own content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Address {
    /// The channel's current owner.
    Owner(ChannelId),
    /// A shard in a node session. The session is needed because serial numbers are not unique across nodes.
    Shard(NodeSession, ShardId),
}

/// The trailing payload of a message, which encoding does not copy.
#[derive(Debug)]
pub enum Payload<'a> {
    /// A contiguous payload. Empty if the message has none.
    Whole(Bytes),
    /// Selected frames of a batch.
    Parts(&'a Bytes, &'a [AssignedMessage]),
}

impl Payload<'_> {
    /// Returns the length in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Payload::Whole(bytes) => bytes.len(),
            Payload::Parts(..) => self.pieces().map(<[u8]>::len).sum(),
        }
    }

    /// Iterates over the payload's slices in order.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let (whole, parts): (&[u8], _) = match self {
            Payload::Whole(bytes) => (bytes, None),
            Payload::Parts(batch, recipients) => (&[], Some((batch, recipients))),
        };
        let parts = parts.into_iter().flat_map(|(batch, recipients)| {
            recipients.iter().map(|part| batch.get(part.start..part.end).unwrap_or_default())
        });
        std::iter::once(whole).chain(parts)
    }
}

impl LinkMessage {
    /// Returns the destination, if the message specifies one.
    pub fn address(&self) -> Option<Address> {
        match self {
            LinkMessage::Admit { channel, .. }
            | LinkMessage::Assign { channel, .. }
            | LinkMessage::Leave { channel, .. }
            | LinkMessage::Put { channel, .. }
            | LinkMessage::Read { channel, .. }
            | LinkMessage::QueryHooks { channel, .. }
            | LinkMessage::Unfollow { channel, .. } => Some(Address::Owner(*channel)),
            LinkMessage::Admission { client, .. } | LinkMessage::OriginGone { client } => {
                Some(Address::Shard(client.session, client.shard))
            }
            LinkMessage::Deliver { to, .. }
            | LinkMessage::Assigned { to, .. }
            | LinkMessage::Committed { to, .. }
            | LinkMessage::Page { to, .. }
            | LinkMessage::Fetch { to, .. }
            | LinkMessage::LogChunk { to, .. }
            | LinkMessage::Replicate { to, .. }
            | LinkMessage::Replicated { to, .. }
            | LinkMessage::Drop { to, .. }
            | LinkMessage::Dropped { to, .. }
            | LinkMessage::Offsets { to, .. }
            | LinkMessage::ReplicateOffset { to, .. }
            | LinkMessage::OffsetReplicated { to, .. }
            | LinkMessage::HookStates { to, .. }
            | LinkMessage::EncodedUnicast { to, .. }
            | LinkMessage::Barrier { to, .. } => Some(Address::Shard(to.0, to.1)),
            // A message for several shards goes to shard 0 of their node, which distributes it.
            LinkMessage::Live { live, .. } => match live.shards[..] {
                [shard] => Some(Address::Shard(live.to, shard)),
                _ => Some(Address::Shard(live.to, FIRST_SHARD)),
            },
            _ => None,
        }
    }

    /// Returns the epoch of a request to a channel's owner. The requester repeats it in the next epoch.
    #[inline]
    pub fn asked_in(&self) -> Option<u64> {
        match self {
            LinkMessage::Assign { epoch, .. }
            | LinkMessage::Admit { epoch, .. }
            | LinkMessage::Put { epoch, .. }
            | LinkMessage::Read { epoch, .. }
            | LinkMessage::QueryHooks { epoch, .. }
            | LinkMessage::Unfollow { epoch, .. } => Some(*epoch),
            _ => None,
        }
    }

    /// Returns whether the message is void once the node's session ends. Those that always need a response are not.
    pub fn ends_with_session(&self) -> bool {
        !matches!(self, LinkMessage::QueryActivity { .. } | LinkMessage::Activities { .. } | LinkMessage::Credit { .. })
    }

    /// Returns the cost of a message with client data in a flow control window: its payload plus a fixed queue
    /// overhead.
    pub fn data(&self) -> Option<usize> {
        const ASSIGNED_MESSAGE_WEIGHT: usize = size_of::<AssignedMessage>();
        match self {
            LinkMessage::Publish { frames, .. } => Some(QUEUE_OVERHEAD + frames.len()),
            LinkMessage::Deliver { assigned, .. } => {
                let weights = assigned.messages.iter().map(|part| part.end - part.start + ASSIGNED_MESSAGE_WEIGHT);
                Some(QUEUE_OVERHEAD + weights.sum::<usize>())
            }
            _ => self.payload().map(|frames| QUEUE_OVERHEAD + frames.len()),
        }
    }

    /// Returns the history frames or opaque payload, if any.
    fn payload(&self) -> Option<&Bytes> {
        match self {
            LinkMessage::Put { put, .. } => Some(&put.frames),
            LinkMessage::Page { page, .. } => Some(&page.frames),
            LinkMessage::Live { live, .. } => Some(&live.frames),
            LinkMessage::LogChunk { chunk, .. } => Some(&chunk.frames),
            LinkMessage::Replicate { batch, .. } => Some(&batch.put.frames),
            LinkMessage::EncodedBroadcast { payload, .. } | LinkMessage::EncodedUnicast { payload, .. } => {
                Some(payload)
            }
            _ => None,
        }
    }

    /// Appends the message without its payload, which is returned for the caller to write next. Appends nothing and
    /// returns `None` if a list exceeds `LINK_LIST_MAX`.
    pub fn encode(&self, now: Time, out: &mut BytesMut) -> Option<Payload<'_>> {
        if !self.fits() {
            return None;
        }
        out.put_u8(self.tag());
        self.write_fields(now, out);
        Some(match self {
            LinkMessage::Publish { frames, .. } => Payload::Whole(frames.clone()),
            LinkMessage::Deliver { assigned: AssignedBatch { messages: recipients, frames, .. }, .. } => {
                match recipients.as_slice() {
                    [one] => Payload::Whole(one.frame(frames)),
                    recipients => Payload::Parts(frames, recipients),
                }
            }
            _ => Payload::Whole(self.payload().cloned().unwrap_or_default()),
        })
    }

    /// Decodes a message from a link, or returns `None` if it is invalid. Payloads are slices of
    /// `bytes`.
    pub fn decode(bytes: Bytes, now: Time) -> Option<LinkMessage> {
        let mut reader = Reader::new(bytes);
        let number = reader.byte()?;
        let link_message = LinkMessage::read_fields(number, &mut reader, now)?;
        reader.end(link_message)
    }
}

#[cfg(test)]
#[path = "link_message_tests.rs"]
mod tests;
