//! Removes a multiplexed connection, either because this node closes it or because it is gone.

use super::opening::StreamRequest;
use super::session::{Client, Ending, Session};
use super::{ID, Multiplex};
use crate::api::Response;
use crate::base::id::ConnId;
use crate::broker::bus::interface::Tag;
use crate::broker::router::Sender;
use crate::codec::frame::CloseCode;
use crate::protocol::io::Io;
use crate::protocol::request::shutting_down;
use crate::protocol::streaming;
use crate::protocol::tasks::Task;

impl Multiplex {
    /// Ends a connection as its session has requested. An open connection is closed, and a stream that has not started gets an HTTP response.
    pub(super) fn end_connection(&mut self, io: &mut Io, conn: ConnId, ending: Ending) {
        let (code, reason) = match ending {
            Ending::Close(code, reason) => (code, reason),
            Ending::Refuse(_) => (CloseCode::GOING_AWAY, ""),
            Ending::NoContent => (CloseCode::STREAM_CLOSED, ""),
        };
        let Some(client) = self.remove_closing(io, conn, code) else {
            return debug_assert!(false, "{conn:?} has a session and no client");
        };
        let Some(StreamRequest { stream, event_source, .. }) = client.opening.as_ref().map(|opening| opening.request())
        else {
            return client.format.behavior.close(io, &client, code, reason);
        };
        io.remove_request(conn);
        let problem = match ending {
            Ending::Refuse(problem) => problem,
            Ending::NoContent => return io.respond(*stream, Ok(Response::end_already_read())),
            Ending::Close(..) => shutting_down(),
        };
        io.count_refusal(conn, problem.status);
        match event_source.clone().filter(|_| problem.is_temporary()) {
            Some(event_source) => streaming::retry_later(io, *stream, event_source),
            None => io.respond_unrecorded(*stream, Err(problem)),
        }
    }

    /// Removes a connection that this node is about to close. The caller writes the close frame or the response.
    pub(super) fn remove_closing(&mut self, io: &mut Io, conn: ConnId, code: CloseCode) -> Option<Box<Client>> {
        let (client, subscriptions) = self.take_client(io, conn)?;
        // No message may follow the close frame, so the subscriptions end at once.
        for sender in &subscriptions {
            io.broker.remove_subscription(&mut io.cx, sender);
        }
        io.release_client(client.info, Some(code));
        Some(client)
    }

    /// Removes a connection that is gone or was never open. Thousands can be lost at once, so a deferred task ends its subscriptions.
    pub(super) fn remove_disconnected(&mut self, io: &mut Io, conn: ConnId) {
        let Some((client, subscriptions)) = self.take_client(io, conn) else { return };
        if !subscriptions.is_empty() {
            self.departed.insert(client.key(), subscriptions);
            io.spawn(Task::Adapter(Tag { adapter: ID, key: client.key() }));
        }
        io.release_client(client.info, None);
    }

    /// Forgets a connection, and cancels its requests and timers. Returns it with its subscriptions, which the broker still has.
    fn take_client(&mut self, io: &mut Io, conn: ConnId) -> Option<(Box<Client>, Vec<Sender>)> {
        let mut client = self.clients.remove(&conn)?;
        self.notices.take(conn);
        let mut session =
            Session { client: &mut client, index: &mut self.index, io, subscriptions_max: 0, ending: None };
        let subscriptions = session.cancel_all();
        Some((client, subscriptions))
    }
}
