//! Raw connections: byte streams without HTTP or framing, which belong to one adapter from the start.
//!
//! A raw connection has no pings. Input that its adapter does not consume stays held and counts towards `WRS_CLIENT_MEMORY`. End of
//! file is reported as [`TransportEvent::Close`] with [`CloseCode::NORMAL`], after all input has been offered to the adapter.

use std::net::IpAddr;

use bytes::Bytes;

use super::session::{Client, Framing, Phase, Session};
use super::{ClientInfo, ClientOptions, Connections, TransportEvent};
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::client_memory::Trust;
use crate::codec::frame::CloseCode;
use crate::effect::Effect;
use crate::telemetry::metrics::Counter;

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
        self.with(conn, |_, session| (session.phase, session.framing) = (Phase::Asked, Framing::new(true, false)))
            .is_some()
    }

    /// Makes a raw connection or an HTTP/2 stream a client, and starts passing its input to the adapter. Of the options, only
    /// `heartbeat_events` and `sends_documents` apply.
    pub(crate) fn start_raw(&mut self, info: ClientInfo, options: ClientOptions) {
        self.with(info.sender.conn, |this, session| {
            let client = Client { beats: options.heartbeat_events, ..Client::new(this.cx.now, info.sender, false) };
            session.phase = Phase::Client(Box::new(client));
            session.adapter = info.adapter;
            session.from = info.from;
            session.is_steady = true;
            session.framing = Framing::new(true, options.sends_documents);
            session.framing.set_trust(Trust::of(!options.is_anonymous));
            this.state.http2.release_charge(session.conn);
            this.continue_input(session);
        });
    }

    /// Pauses a client. Its unused input is offered again at `resume`.
    pub(crate) fn delay_input(&mut self, conn: ConnId, resume: Time) {
        if let Some(Session { phase: Phase::Client(client), pauses, .. }) = self.state.sessions.get_mut(conn) {
            client.resume = Some(resume);
            if !pauses.any() {
                self.cx.out.emit(Effect::Pause { conn });
            }
            pauses.rate = true;
        }
    }

    /// Pauses a client until [`Connections::release_input`]. What has been read already may still be offered.
    pub(crate) fn hold_input(&mut self, conn: ConnId) {
        if let Some(session) = self.state.sessions.get_mut(conn).filter(|session| session.client().is_some()) {
            if !session.pauses.any() {
                self.cx.out.emit(Effect::Pause { conn });
            }
            session.pauses.request = true;
        }
    }

    pub(crate) fn release_input(&mut self, conn: ConnId) {
        if self.state.sessions.get(conn).is_some_and(|session| session.pauses.request) {
            self.emit(TransportEvent::Readable(conn));
        }
    }

    /// Returns whether the client may publish a message now. If not, it is paused, and its unused input is offered again later.
    pub(crate) fn is_within_rate(&mut self, conn: ConnId) -> bool {
        let Some(Session { phase: Phase::Client(client), .. }) = self.state.sessions.get(conn) else { return false };
        let Some(resume) = client.rate.wait(self.cx.now, self.cx.config.message_rate_max) else { return true };
        self.metrics.increase(Counter::RateLimited, 1);
        self.delay_input(conn, resume);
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
            self.cx.out.emit(Effect::Send { conn, bytes });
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
        if session.framing.is_raw()
            && session.is_at_end_of_file()
            && session.client().is_some()
            && !session.pauses.any()
        {
            self.emit(TransportEvent::Close(session.conn, CloseCode::NORMAL, ""));
        }
    }
}
