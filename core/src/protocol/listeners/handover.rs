//! The messages of axon's `push` and `req` sockets, which queue while they have no peer.
//!
//! Such a socket has one message in progress. It is not read until that has a receiver, so the queue stays in the client.

use std::time::Duration;

use super::{ID, Listeners};
use crate::api::problem::Problem;
use crate::broker::bus::interface::{Key, Tag};
use crate::broker::clients::publishes::Publisher;
use crate::broker::router::{BatchOptions, NewMessage};
use crate::client_memory::{Charge, Exhausted};
use crate::codec::axon::Outgoing;
use crate::codec::frame::{CloseCode, Fault};
use crate::codec::meta::MetaRef;
use crate::model::refusal::PublishError;
use crate::protocol::io::Io;
use crate::settings::{AxonSocket, Protocol};

/// How often a message is offered while the channel has no worker.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Handover {
    message: Outgoing,
    /// Set while an attempt waits for its receipt.
    attempt: Option<Publisher>,
    _charge: Charge,
}

impl Handover {
    pub(super) fn new(io: &mut Io, message: Outgoing) -> Result<Box<Self>, Fault> {
        let charge = io.cx.env.memory.try_charge(message.payload.len()).map_err(|Exhausted| {
            io.memory_exhausted();
            Fault { code: CloseCode::TOO_SLOW, reason: Exhausted::REASON }
        })?;
        Ok(Box::new(Handover { message, attempt: None, _charge: charge }))
    }
}

impl Listeners {
    pub(super) fn begin_handover(&mut self, io: &mut Io, key: Key) {
        let Some(client) = self.clients.get_mut(&key) else { return };
        let Some(handover) = &mut client.handover else { return };
        let (tag, conn) = (Tag { adapter: ID, key: io.broker.next_key(&mut io.cx) }, client.sender.conn);
        let Outgoing { kind, ref payload, name } = handover.message;
        let Some(from) = io.transport.peer_address(conn) else { return };
        let (meta, publisher) =
            (MetaRef { user: None, name }, Publisher { tag, grant: client.grant.clone(), conn, from });
        io.conns().hold_input(conn);
        let messages = std::iter::once(NewMessage { kind, payload, meta });
        if client.protocol == Protocol::Axon(AxonSocket::Req) {
            io.broker.publish_as(&mut io.cx, (&publisher, &client.sender), BatchOptions::default(), messages);
        } else {
            // Without a worker, this is refused like a POST. A client's own job would be returned to it, and lost.
            io.broker.publish_batch(&mut io.cx, &publisher, BatchOptions::default(), messages);
        }
        handover.attempt = Some(publisher);
        client.set_timer(io, Some(io.cx.now + RECEIPT_TIMEOUT));
        self.receipts.insert(tag.key, key);
    }

    /// Stops waiting for a client's receipt. Returns whether it was.
    pub(super) fn end_attempt(&mut self, io: &mut Io, key: Key) -> bool {
        let attempt = self.clients.get_mut(&key).and_then(|client| client.handover.as_mut()?.attempt.take());
        let Some(publisher) = attempt else { return false };
        io.broker.end_publish(&mut io.cx, &publisher);
        self.receipts.remove(&publisher.tag.key);
        true
    }

    /// Continues with the client's next message.
    fn end_handover(&mut self, io: &mut Io, key: Key, problem: Option<Problem>) {
        self.end_attempt(io, key);
        let Some(client) = self.clients.get_mut(&key) else { return };
        if let Some(problem) = &problem {
            io.record_refusal(client.sender.conn, None, problem);
        }
        client.handover = None;
        client.set_timer(io, None);
        io.conns().release_input(client.sender.conn);
    }

    pub(super) fn on_published(&mut self, io: &mut Io, receipt: Key) {
        if let Some(key) = self.receipts.get(&receipt).copied() {
            self.end_handover(io, key, None);
        }
    }

    pub(super) fn on_handover_refused(&mut self, io: &mut Io, key: Key, refusal: PublishError) {
        if refusal != PublishError::NoRecipient && !Problem::from(refusal).is_temporary() {
            return self.end_handover(io, key, Some(refusal.into()));
        }
        self.end_attempt(io, key);
        if let Some(client) = self.clients.get_mut(&key) {
            client.set_timer(io, Some(io.cx.now + RETRY_INTERVAL));
        }
    }

    pub(super) fn on_handover_timer(&mut self, io: &mut Io, key: Key) {
        if !self.end_attempt(io, key) {
            return self.begin_handover(io, key);
        }
        // A second attempt could deliver it twice.
        let detail = "The publish was not confirmed in time. The message may or may not have been published.";
        self.end_handover(io, key, Some(Problem::new(http::StatusCode::GATEWAY_TIMEOUT, detail)));
    }
}
