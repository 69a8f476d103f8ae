//! Reads the operations of a multiplexed client that sends a byte stream without WebSocket frames, as on a `json://` port or with gRPC.

use super::Multiplex;
use super::execute::work_since;
use super::session::{Ending, Session, TransportKind};
use crate::base::allowance::Allowance;
use crate::base::id::ConnId;
use crate::codec::frame::{CloseCode, Fault};
use crate::protocol::io::Io;
use crate::protocol::request::wall_clock;
use crate::telemetry::metrics::Limit;

impl Multiplex {
    /// Returns the number of bytes that were used.
    pub(super) fn read_raw(&mut self, io: &mut Io, conn: ConnId, bytes: &[u8]) -> usize {
        let (mut input, mut allowance) = (bytes, Allowance::default());
        while !input.is_empty() {
            let Some(client) = self.clients.get_mut(&conn) else { return bytes.len() };
            if let Some(resume) = client.resumes_reading_at(&io.cx, &allowance) {
                io.conns().delay_input(conn, resume);
                break;
            }
            let Some(raw) = client.raw.as_mut().filter(|_| io.conns().is_within_rate(conn)) else { break };
            match raw.next(&mut input, io.cx.config, wall_clock(io)) {
                Ok(None) => break,
                Ok(Some(parsed)) => {
                    let actions = io.cx.out.len();
                    io.conns().count_message(conn);
                    self.with_session(io, conn, |session| session.submit_or_hold(parsed));
                    allowance.spend(io.cx.now, work_since(io, actions));
                }
                Err(fault) => {
                    self.start_held(io, conn);
                    self.with_session(io, conn, |session| session.close_for(fault));
                    return bytes.len();
                }
            }
        }
        if !self.start_held(io, conn) {
            return bytes.len();
        }
        io.broker.flush(&mut io.cx);
        bytes.len() - input.len()
    }
}

impl Session<'_, '_> {
    fn close_for(&mut self, Fault { code, reason }: Fault) {
        if code == CloseCode::TOO_BIG {
            self.io.limit_reached(Limit::MessageSize);
        }
        self.close_with(code, reason);
    }

    /// The client has closed its sending side.
    pub(super) fn on_end_of_input(&mut self) {
        debug_assert!(self.client.raw.is_some(), "only raw input has an end");
        if let Some(Err(fault)) = self.client.raw.as_mut().map(|raw| raw.end()) {
            self.close_for(fault);
        }
    }

    /// Ends a connection whose input has ended, once its operations are complete. An HTTP response stays open while it has subscriptions.
    pub(super) fn end_if_finished(&mut self) {
        let client = &*self.client;
        if !client.raw.as_ref().is_some_and(|raw| raw.has_ended()) {
            return;
        }
        let keeps_receiving = client.format.transport == TransportKind::Response && client.subscription_count() > 0;
        if !keeps_receiving && client.queue.as_ref().is_none_or(|queue| queue.is_empty()) {
            self.end(Ending::Close(CloseCode::NORMAL, ""));
        }
    }
}
