//! Routing for channels with a history: to the primary, which assigns offsets, and from there to the subscribers.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;
use wrs_storage::protocol::StrictKeys;

use super::{Router, Sender};
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::base::time::Time;
use crate::broker::history::Batch;
use crate::broker::history::NumberedBatch;
use crate::broker::history::request::{Author, BatchTasks, StoreRequest};
use crate::broker::router::table::SlotIndex;
use crate::codec::batch_keys::BatchKeys;
use crate::codec::encoding::{Encoding, HistoryPosition};
use crate::codec::{frame, meta};
use crate::effect::{Actions, Effect};
use crate::model::task_options::TaskOptions;
use crate::peer_message::{LinkMessage, NodeCommand, Put};
use crate::telemetry::metrics::Counter;

/// The most requests for which the queue keeps memory while it is empty.
const IDLE_REQUESTS: usize = 64;

/// What a batch needs apart from its messages.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BatchOptions<'a> {
    pub(crate) idempotency_key: Option<u128>,
    /// A key for each message, instead of `idempotency_key`. See [`BatchKeys`].
    pub(crate) message_keys: &'a [u128],
    /// For numbered keys and for retries. It excludes `message_keys`.
    pub(crate) strict_keys: Option<&'a StrictKeys>,
    /// The broker sets it from the publisher's grant.
    pub(crate) author: Author,
    /// The options of the tasks in a work queue: none, one entry for all of them, or one for each.
    pub(crate) tasks: &'a [Option<Arc<TaskOptions>>],
    /// Whether the receipt may be written before the deliveries. The caller must publish nothing else until it has the receipt.
    pub(crate) is_receipt_first: bool,
    /// Whether the metrics have counted the messages already, in a batch that the store has refused.
    pub(crate) is_repeated: bool,
    /// From this time on, an engine refuses the batch. A relay that has been frozen can still pass it on long after its last check.
    pub(crate) deadline: Option<Time>,
    /// The size of the messages' frames, or 0 if it is not known.
    pub(crate) frames_len: usize,
}

impl BatchOptions<'_> {
    #[inline]
    pub(in crate::broker) fn has_keys(&self) -> bool {
        self.idempotency_key.is_some() || self.strict_keys.is_some() || !self.message_keys.is_empty()
    }

    /// Returns the buffer for a batch. It starts with the frame of the keys, if the batch needs one.
    #[inline]
    pub(crate) fn start_frames(&self) -> BytesMut {
        let mut frames = BytesMut::new();
        if self.frames_len > 0 {
            // The encoders reserve room for the longest headers.
            let keys_len = BatchKeys::len_max(self.message_keys, self.strict_keys);
            frames = BytesMut::with_capacity(keys_len + self.frames_len + 2 * frame::HEADER_BYTES_MAX);
        }
        match self.strict_keys {
            Some(keys) => BatchKeys::encode_strict(keys, &mut frames),
            None => BatchKeys::encode(self.message_keys, &mut frames),
        }
        frames
    }

    #[inline]
    fn for_tasks(&self) -> BatchTasks {
        let has_options = self.tasks.iter().any(Option::is_some);
        let options = if has_options { self.tasks.into() } else { SmallVec::new() };
        BatchTasks { author: self.author, options, deadline: self.deadline }
    }
}

/// A work queue copies each task that has a trace context, to store both together.
#[cold]
fn traced_bytes(batch: &Batch, tasks: &BatchTasks) -> usize {
    let tasks = frame::ranges(BatchKeys::split(&batch.frames).1).zip(tasks.each());
    tasks.filter_map(|(frame, task)| Some(frame.len() + task.trace.as_ref()?.size() as usize)).sum()
}

impl Router {
    /// Passes a client's batch to the channel's history, and pauses the client while too many batches are unconfirmed.
    pub(crate) fn store(&mut self, sender: Sender, options: BatchOptions, frames: Bytes, out: &mut Actions) {
        let accepted = if self.exports.is_some() { self.without_oversized(&sender, frames) } else { Some(frames) };
        let (Some(frames), Sender { client: from, conn, channel, slot, .. }) = (accepted, sender) else { return };
        let batch = Batch { from, key: options.idempotency_key, frames };
        if self.table.at(slot).is_none_or(|entry| entry.has_primary) {
            self.append_at_primary(channel, batch, Some(conn), out);
        } else {
            self.append_here(channel, batch, options.for_tasks());
        }
        self.pause_for_backlog(conn, channel, out);
    }

    /// Pauses a publisher if too many of the channel's batches are unconfirmed.
    #[inline]
    pub(in crate::broker) fn pause_for_backlog(&mut self, conn: ConnId, channel: ChannelId, out: &mut Actions) {
        if self.outgoing.is_full(channel) && self.outgoing.pause(conn, channel) {
            self.metrics.increase(Counter::Paused, 1);
            out.emit(Effect::Pause { conn });
        }
    }

    /// Sends a batch to the channel's primary, and retains it until the primary confirms it. Returns its number.
    #[inline]
    pub(in crate::broker) fn append_at_primary(
        &mut self,
        channel: ChannelId,
        batch: Batch,
        source: Option<ConnId>,
        out: &mut Actions,
    ) -> u64 {
        // It must not overtake the batches that the store still holds for a conversion.
        if self.outgoing.has_reservations(channel) {
            return self.append_here(channel, batch, BatchTasks::default());
        }
        let (number, _) = self.outgoing.add(channel, batch);
        if self.authority.is_open(self.membership.epoch()) {
            self.send_to_primary(channel, number, source, out);
        }
        number
    }

    /// Sends a batch that the store has held to the channel's primary.
    pub(in crate::broker) fn return_to_primary(&mut self, held: NumberedBatch, out: &mut Actions) {
        let (channel, number) = (held.channel, held.number);
        if self.outgoing.put_back(held) && self.authority.is_open(self.membership.epoch()) {
            self.send_to_primary(channel, number, None, out);
        }
    }

    /// Hands a batch to this shard's store, which retains and repeats it. Returns its number.
    pub(in crate::broker) fn append_here(&mut self, channel: ChannelId, batch: Batch, tasks: BatchTasks) -> u64 {
        let has_traces = tasks.options.iter().flatten().any(|task| task.trace.is_some());
        let copied_bytes = if has_traces { traced_bytes(&batch, &tasks) } else { 0 };
        let batch = self.outgoing.reserve(channel, batch, copied_bytes);
        self.request_store(StoreRequest::Append(batch, tasks));
        self.outgoing.last_number()
    }

    pub(in crate::broker) fn request_store(&mut self, request: StoreRequest) {
        // If requests are queued already, a command to run them is in the inbox, or they wait for an epoch or a lease.
        if self.store_requests.is_empty() {
            self.inbox.push_back(NodeCommand::StoreRequests.into());
        }
        self.store_requests.push_back(request);
    }

    #[inline]
    pub(in crate::broker) fn has_store_requests(&self) -> bool {
        !self.store_requests.is_empty()
    }

    pub(in crate::broker) fn next_store_request(&mut self) -> Option<StoreRequest> {
        let request = self.store_requests.pop_front();
        if request.is_none() && self.store_requests.capacity() > IDLE_REQUESTS {
            self.store_requests = VecDeque::new();
        }
        request
    }

    /// The epoch has ended, and readers repeat their requests in the next.
    pub(in crate::broker) fn drop_store_reads(&mut self) {
        self.store_requests.retain(|request| matches!(request, StoreRequest::Append(..)));
    }

    /// The node's session has ended. Returns the connections to resume.
    pub(in crate::broker) fn drop_unconfirmed(&mut self) -> Vec<ConnId> {
        self.store_requests.clear();
        self.outgoing.clear()
    }

    /// Sends an unconfirmed batch to its primary in the current epoch.
    fn send_to_primary(&mut self, channel: ChannelId, number: u64, source: Option<ConnId>, out: &mut Actions) {
        let (epoch, primary) = (self.membership.members().epoch(), self.membership.owner(channel));
        let batch = self.outgoing.get(channel, number);
        debug_assert!(batch.is_some(), "batch {number} is not awaiting confirmation");
        let (Some((Batch { from, key, frames }, confirmed)), Some(primary)) = (batch, primary) else {
            return;
        };
        let put = Box::new(Put { from: *from, number, confirmed, key: *key, frames: frames.clone() });
        self.forward(primary, LinkMessage::Put { channel, epoch, put }, source, out);
    }

    /// Resends all unconfirmed batches in order. Call this when a new epoch opens.
    pub(crate) fn resend(&mut self, out: &mut Actions) {
        for (channel, number) in self.outgoing.open() {
            self.send_to_primary(channel, number, None, out);
        }
    }

    /// Delivers a committed batch. Returns the subscribers whose sink is an adapter, for the caller to deliver to.
    pub(crate) fn deliver_committed(
        &mut self,
        slot: SlotIndex,
        (before, time): (Cursor, u64),
        from: ClientId,
        frames: &Bytes,
        out: &mut Actions,
    ) -> Vec<u64> {
        let mut held = Vec::new();
        let own = (from.session == self.membership.node_session() && from.shard == self.membership.shard())
            .then_some(from.serial);
        let Some(entry) = self.table.at(slot) else { return held };
        let Some(reading) = entry.reading.as_deref() else { return held };
        let stripped;
        let plain = if frame::is_annotated(frames) {
            stripped = meta::strip(frames);
            &stripped
        } else {
            frames
        };
        let mut cache = self.encoder.cache(
            Some(&entry.id),
            frames,
            HistoryPosition::Stored { before, time },
            entry.receivers.len(),
        );
        let mut receivers = 0;
        for (serial, receiver) in entry.receivers.iter() {
            let is_unwanted = Some(*serial) == own && !receiver.echo;
            if is_unwanted || reading.catching_up.contains_key(serial) {
                continue;
            }
            receivers += 1;
            let bytes = match receiver.encoding {
                Encoding::Frames => plain.clone(),
                Encoding::Held => {
                    held.push(*serial);
                    continue;
                }
                encoding => cache.get(encoding),
            };
            out.emit(Effect::Send { conn: receiver.conn, bytes });
        }
        self.metrics.messages_out((frame::count(frames) * receivers) as u64, plain.len() * receivers);
        held
    }
}
