//! Uses TCP acknowledgements, as the host reports them, to tell a slow client from a dead one before a ping timeout closes it.
//!
//! A ping cannot overtake the bytes before it, so a slow reader responds late and must be judged by its acknowledgements. But a proxy
//! acknowledges whatever fits into its buffers, even if the client behind it has vanished. Behind a proxy, a WebSocket is therefore
//! judged as follows:
//!
//! - Progress on a connection that had a *backlog* (unsent output) proves that the client reads, because only that empties full buffers.
//! - Other acknowledgements prove nothing. The ping may still be on its way from the proxy, or wait for a busy client, so every such
//!   client gets more time for its pong.

use super::Transport;
use super::session::{Phase, Role};
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::context::Cx;

impl Transport {
    /// Records that the connection's other end is a proxy.
    pub(crate) fn record_proxy(&mut self, conn: ConnId) {
        if let Some(session) = self.sessions.get_mut(conn) {
            session.read_rate.outflow.record_proxy();
        }
    }

    /// Handles `Input::Taken`, the total of acknowledged bytes. That input reports no backlog, so all progress has to count as activity.
    pub(crate) fn taken(&mut self, now: Time, conn: ConnId, bytes: u64) {
        if let Some(Phase::Client(client) | Phase::Stream(client)) =
            self.sessions.get_mut(conn).map(|session| &mut session.phase)
        {
            client.took(now, bytes);
        }
    }

    /// See [`Machine::acknowledged`](crate::host::Machine::acknowledged).
    pub(crate) fn acknowledged(&mut self, cx: &Cx, conn: ConnId, bytes: u64, unsent: u64) {
        let Some(session) = self.sessions.get_mut(conn) else { return };
        let has_backlog = unsent > 0 || session.unsent > 0;
        let outflow = &mut session.read_rate.outflow;
        let had_backlog = outflow.record_backlog(has_backlog);
        match &mut session.phase {
            Phase::Client(client) if outflow.is_proxied() && !session.framing.is_raw() && !had_backlog => {
                client.taken = bytes as u32;
            }
            // A direct client acknowledges only while it is alive, although its own buffer may delay its pong. Streams send no pongs.
            Phase::Client(client) | Phase::Stream(client) => client.took(cx.now, bytes),
            // The client of HTTP/2 sends frames while it reads. A closed socket would respond with a reset, and drop its output.
            // The last bytes need one more period to arrive. `WRS_DRAIN_TIMEOUT` limits the wait.
            Phase::Discarding(Some(until))
                if session.role == Role::Http2Connection && cx.is_draining() && (has_backlog || had_backlog) =>
            {
                *until = cx.now + cx.config.discard_timeout;
            }
            Phase::Head { idle: true, .. } if session.role == Role::Http2Connection => {
                let progress = self.http2.record_acknowledged(conn, bytes);
                if unsent > 0 && progress >= cx.config.response_bytes_min() as u64 {
                    session.read_rate.restart(cx.now);
                }
            }
            _ => {}
        }
    }
}
