//! Raw connections: byte streams without HTTP or framing, which belong to one adapter from the start.
//!
//! A raw connection has no pings. Input that its adapter does not consume stays held and counts towards `WRS_CLIENT_MEMORY`. End of
//! file is reported as [`TransportEvent::Close`] with [`CloseCode::NORMAL`], after all input has been offered to the adapter.

use std::net::IpAddr;

use bytes::Bytes;

use super::session::{Client, Phase, Session};
use super::{ClientInfo, Connections, TransportEvent};
use crate::action::Action;
use crate::base::id::ConnId;
use crate::telemetry::metrics::Counter;
use crate::wire::frame::CloseCode;

/// A new connection on a port of `WRS_LISTEN`.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Accepted {
    /// The socket.
    pub conn: ConnId,
    /// The client's address.
    pub from: IpAddr,
    /// The listener's index in [`Options::listeners`](crate::config::Options::listeners).
    pub listener: usize,
    /// Whether the process is about to run out of file descriptors, as for [`Input::OpenedLast`](crate::input::Input::OpenedLast).
    pub is_last: bool,
}

impl Accepted {
    /// A connection for which there are enough file descriptors.
    pub fn new(conn: ConnId, from: IpAddr, listener: usize) -> Self {
        Accepted { conn, from, listener, is_last: false }
    }
}

impl Connections<'_> {
    /// Adds a connection, unless the node is draining. Its input is held until [`Connections::start_raw`], and the adapter must
    /// limit that wait.
    pub(crate) fn opened_raw(&mut self, conn: ConnId, from: IpAddr) -> bool {
        self.opened(conn, from);
        self.with(conn, |_, session| (session.phase, session.is_raw) = (Phase::Asked, true)).is_some()
    }

    /// Makes the connection a client, and starts passing its input to the adapter.
    pub(crate) fn start_raw(&mut self, info: ClientInfo) {
        self.with(info.sender.conn, |this, session| {
            session.phase = Phase::Client(Box::new(Client::new(this.cx.now, info.sender, false)));
            (session.adapter, session.is_steady) = (info.adapter, true);
            this.continue_input(session);
        });
    }

    /// Returns whether the client may publish a message now. If not, it is paused, and its unused input is offered again later.
    pub(crate) fn is_within_rate(&mut self, conn: ConnId) -> bool {
        let Some(Session { phase: Phase::Client(client), pauses, .. }) = self.state.sessions.get_mut(conn) else {
            return false;
        };
        let Some(resume) = client.rate.wait(self.cx.now, self.cx.config.message_rate_max) else { return true };
        client.resume = Some(resume);
        self.metrics.add(Counter::RateLimited, 1);
        if !pauses.any() {
            self.cx.out.push(Action::Pause { conn });
        }
        pauses.rate = true;
        false
    }

    /// Records that the adapter has consumed a complete message.
    pub(crate) fn count_message(&mut self, conn: ConnId) {
        if let Some(Session { phase: Phase::Client(client), input, .. }) = self.state.sessions.get_mut(conn) {
            client.rate.count(self.cx.now, self.cx.config.message_rate_max);
            input.complete();
        }
    }

    /// Like [`Connections::send`], for messages that are already counted in the metrics.
    pub(crate) fn deliver(&mut self, conn: ConnId, bytes: Bytes) {
        if let Some(session) = self.state.sessions.get_mut(conn) {
            session.unsent += bytes.len();
            self.cx.out.push(Action::Send { conn, bytes });
        }
    }

    /// Ends the sending side. The client has as long to read what is queued as a WebSocket that is closed.
    pub(crate) fn finish_raw(&mut self, conn: ConnId, code: CloseCode) {
        self.with(conn, |this, session| {
            this.finish_session(session);
            if let Phase::Discarding(until) = &mut session.phase {
                until.get_or_insert(this.close_deadline(code));
            }
        });
    }

    /// Reports a raw client's end of file, unless input still waits to be offered to its adapter.
    pub(super) fn report_end_of_file(&mut self, session: &Session) {
        if session.is_raw && session.is_at_end_of_file() && session.client().is_some() && !session.pauses.any() {
            self.emit(TransportEvent::Close(session.conn, CloseCode::NORMAL, ""));
        }
    }
}
