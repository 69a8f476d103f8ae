//! Batches the `publish` operations of a multiplexed connection, if each would otherwise cost a disk sync or wait for the previous receipt.
//!
//! A publish is *held* in its channel's queue (its *lane*) until the socket read has been processed, or another operation follows. The
//! first publish is then checked as usual, and the later ones that a [`Joiner`] accepts join its batch. Each gets its own response.

use bytes::BytesMut;

use super::Multiplex;
use super::event::Event;
use super::operation::{ChannelAction, ChannelOperation, Operation, Parsed, Reply};
use super::session::{Attempt, Session};
use crate::api::json_message::JsonMessage;
use crate::auth::grant::Grant;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ConnId};
use crate::model::task_options::{Confirmed, Repeat};
use crate::protocol::io::Io;
use crate::protocol::joining::{self, Joiner};

/// The usual size of an encoded receipt.
const RECEIPT_BYTES: usize = 80;

/// The message of a publish that can be part of a batch.
fn joinable_message(operation: &ChannelOperation) -> Option<&JsonMessage> {
    match operation {
        ChannelOperation { action: ChannelAction::Publish(message), reply: Reply::Frame(_), .. } => {
            Some(message).filter(|message| joining::is_joinable(message))
        }
        _ => None,
    }
}

/// The publishes of a batch. It is empty for a single one.
#[derive(Default)]
pub(super) struct Joined(Vec<ChannelOperation>);

impl Joined {
    /// The publishes after the first.
    pub(super) fn later(&self) -> impl Iterator<Item = &JsonMessage> + Clone {
        self.0.iter().skip(1).filter_map(joinable_message)
    }

    /// The reply for the whole batch.
    pub(super) fn into_reply(mut self, reply: Reply) -> Reply {
        let Some(first) = self.0.first_mut() else { return reply };
        first.reply = reply;
        Reply::Batch(self.0)
    }
}

impl Multiplex {
    /// Starts the publishes that a read has held back. Returns whether the connection still exists.
    pub(super) fn start_held(&mut self, io: &mut Io, conn: ConnId) -> bool {
        if self.clients.get(&conn).is_none_or(|client| client.queue.is_none()) {
            return true;
        }
        self.with_session(io, conn, |session| session.start_held());
        self.clients.contains_key(&conn)
    }
}

impl Session<'_, '_> {
    /// Like [`Session::submit_parsed`]. Call [`Session::start_held`] at the end of the read.
    #[inline]
    pub(super) fn submit_or_hold(&mut self, mut parsed: Parsed) {
        let is_held = match &mut parsed {
            Ok(Operation::Channel(operation))
                if operation.pipeline.is_some() || self.io.broker.may_prefer_batches() =>
            {
                self.prepare_to_hold(operation)
            }
            _ => false,
        };
        match parsed {
            Ok(Operation::Channel(operation)) if is_held => self.queue().hold(operation),
            _ => {
                self.start_held();
                self.submit_parsed(parsed);
            }
        }
    }

    /// Returns whether the operation must be held. If so, its memory has been reserved.
    fn prepare_to_hold(&mut self, operation: &mut ChannelOperation) -> bool {
        self.resolve_name(operation);
        let is_held = self.client.queue.as_ref().is_some_and(|queue| queue.is_holding(&operation.channel));
        let can_wait = joinable_message(operation).is_some()
            && (is_held || self.find(&operation.channel).is_some_and(|id| self.prefers_batches(operation, id)));
        if !can_wait || self.queue().charge(operation).is_err() {
            return false;
        }
        if let Some(pipeline) = operation.pipeline {
            self.client.pipelines.on_received(pipeline);
        }
        true
    }

    #[inline]
    pub(super) fn start_held(&mut self) {
        while self.ending.is_none()
            && let Some(operation) = self.client.queue.as_mut().and_then(|queue| queue.next_held())
        {
            let lane = operation.channel.clone();
            self.start(operation, Attempt::First);
            self.start_waiting(Some(lane));
        }
    }

    fn prefers_batches(&self, operation: &ChannelOperation, channel: ChannelId) -> bool {
        let has_key = joinable_message(operation).is_some_and(|message| message.options.key.is_some());
        self.io.broker.prefers_batches(channel, operation.pipeline.is_some(), has_key)
    }

    /// Takes the waiting publishes that can join `first`, which is being started.
    pub(super) fn join_waiting(&mut self, first: &ChannelOperation, grant: &Grant) -> Joined {
        let waiting = self.client.queue.as_ref().map_or(0, |queue| queue.joinable(&first.channel));
        let Some(message) =
            joinable_message(first).filter(|_| waiting > 0 && self.prefers_batches(first, grant.channel()))
        else {
            return Joined::default();
        };
        let io = &*self.io;
        let headroom = io.broker.headroom(&io.cx, grant, self.client.info.from);
        let joiner = Joiner::new(message, grant, self.client.principal.has_api_token(), headroom);
        let Some((mut joiner, queue)) = joiner.zip(self.client.queue.as_mut()) else { return Joined::default() };
        let fits = |next: &ChannelOperation| {
            (next.pipeline, &next.token) == (first.pipeline, &first.token)
                && joinable_message(next).is_some_and(|next| joiner.add(io, next))
        };
        let clone_first = || ChannelOperation {
            reply: Reply::Frame(None),
            channel: first.channel.clone(),
            is_by_id: first.is_by_id,
            token: first.token.clone(),
            pipeline: first.pipeline,
            action: ChannelAction::Publish(message.clone()),
        };
        Joined(queue.take_batch(first, clone_first, fits))
    }

    /// Queues the publishes of a refused batch again, ahead of those that have waited for it.
    pub(super) fn publish_singly(&mut self, operations: Vec<ChannelOperation>) {
        if let Err(operations) = self.queue().restore(operations) {
            let Some(channel) = operations.first().map(|operation| operation.channel.clone()) else {
                return debug_assert!(false, "a batch is empty");
            };
            let problem = self.io.memory_exhausted();
            self.fail_on(&Reply::Batch(operations), &channel, problem);
        }
    }

    /// `end` is the cursor of the batch's last message.
    pub(super) fn send_receipts(
        &mut self,
        operations: &[ChannelOperation],
        end: Option<Cursor>,
        clients: u64,
        repeat: Option<Repeat>,
        size_max: Option<u64>,
    ) {
        let mut out = BytesMut::with_capacity(operations.len() * RECEIPT_BYTES);
        for (operation, cursor) in operations.iter().zip(joining::cursors(end, operations.len())) {
            let Some(id) = operation.id() else { continue };
            let task = joinable_message(operation).and_then(|message| message.options.task.as_deref());
            let receipt = Event::Receipt { id, cursor, clients, task: Confirmed::of(task, repeat), size_max };
            self.client.format.behavior.put_event(&mut out, &receipt);
        }
        if !out.is_empty() {
            self.send_encoded(out.freeze());
        }
    }
}
