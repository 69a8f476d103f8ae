//! Operators who watch the events of a channel as a JSON stream.
//!
//! A watcher subscribes to the channel's *tap*, an internal channel to which every event is published too. It therefore does not
//! occupy the channel itself: it appears in no subscription count or presence list, and causes no webhook.

use bytes::Bytes;

use super::{Connect, ID, Pusher};
use crate::api::Response;
use crate::api::problem::Problem;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ConnId};
use crate::broker::bus::interface::{Admitted, Key, Sink};
use crate::broker::ephemeral::{EphemeralMessage, SubscribeEphemeral};
use crate::codec::encoding::Encoding;
use crate::codec::events::NoteFields;
use crate::codec::frame::CloseCode;
use crate::protocol::adapter::Adapter;
use crate::protocol::io::Io;
use crate::protocol::request::{HttpRequest, SHUTTING_DOWN};
use crate::protocol::streaming;
use crate::transport::http1::StreamId;
use crate::transport::{ClientInfo, ClientOptions};

/// A request for the stream of a channel.
#[derive(Debug)]
pub(super) struct WatchRequest {
    app: usize,
    tap: ChannelId,
    name: String,
    encoding: Encoding,
}

#[derive(Debug)]
struct Watcher {
    request: WatchRequest,
    conn: ConnId,
}

/// The watchers on one shard.
#[derive(Debug, Default)]
pub(super) struct Watchers(BoxedMap<Key, Watcher>);

impl Watchers {
    /// The name of the channel that a client watches, if it is a watcher.
    pub(super) fn channel_of(&self, key: Key) -> Option<&str> {
        self.0.get(&key).map(|watcher| &*watcher.request.name)
    }

    /// Sends the `open` event once a subscription is confirmed, if it is a watcher's.
    pub(super) fn on_subscribed(&self, io: &mut Io, key: Key) {
        if let Some(watcher) = self.0.get(&key) {
            streaming::send_open(io, watcher.conn, watcher.request.encoding, None, NoteFields::default());
        }
    }

    /// Removes a client here and at the broker. Returns false if it is not a watcher.
    pub(super) fn release(&mut self, io: &mut Io, client: ClientInfo, code: Option<CloseCode>) -> bool {
        let Some(watcher) = self.0.remove(&Key::of(client.sender.client)) else { return false };
        io.broker.unsubscribe_ephemeral(&mut io.cx, client.sender.client, watcher.request.tap);
        io.release_client(client, code);
        true
    }
}

/// The id of a channel's tap. Ids are keyed hashes, so no client can find a name that has this one.
fn tap_of(channel: ChannelId) -> ChannelId {
    ChannelId::from_bits(channel.bits() ^ 1, ChannelId::GROUP_DIGITS_MAX)
}

/// Publishes an event to the watchers of a channel. Without any, the channel's directory drops it.
pub(super) fn publish_to_tap(io: &mut Io, source: Option<ConnId>, channel: ChannelId, text: &[u8]) {
    let from = io.broker.client(Key(0));
    io.broker.publish_ephemeral(
        &mut io.cx,
        EphemeralMessage { channel: tap_of(channel), from, text, source, is_direct: false },
    );
}

impl Pusher {
    /// `GET /pusher/apps/{app}/channels/{name}/stream`.
    pub(super) fn watch(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        app: usize,
        channel: ChannelId,
        name: &str,
    ) -> Result<Option<Response>, Problem> {
        if request.is_head() {
            return Ok(Some(Response::body("application/x-ndjson", Bytes::new())));
        }
        let encoding = Encoding::Lines { in_chunks: request.allows_chunks() };
        let watch = WatchRequest { app, tap: tap_of(channel), name: name.to_owned(), encoding };
        self.connect(io, request, app, Connect::Watcher(watch)).map(|()| None)
    }

    /// A watcher has been admitted.
    pub(super) fn open_watcher(&mut self, io: &mut Io, stream: StreamId, request: WatchRequest, admitted: Admitted) {
        let Some(namespace) = self.namespaces.get(request.app) else { return io.broker.abandon(&mut io.cx, admitted) };
        let (id, from, conn) = (admitted.client(), admitted.request().from, stream.conn());
        let sink = Sink::Direct { conn, encoding: request.encoding };
        streaming::send_head(io, stream, request.encoding, id, None);
        let (sender, _) = io.broker.activate(&mut io.cx, ID, admitted, sink);
        let client = ClientInfo { adapter: ID, sender, from };
        io.conns().start_client(conn, client, ClientOptions { is_stream: true, ..Default::default() });
        let subscription = SubscribeEphemeral::internal(id, ID, sink, request.tap, namespace);
        let result = io.broker.subscribe_ephemeral(&mut io.cx, subscription);
        debug_assert!(result.is_ok(), "internal channels are not limited");
        self.watchers.0.insert(Key::of(id), Watcher { request, conn });
        if io.is_too_late(conn) {
            self.close(io, client, io.drain_close_code(), SHUTTING_DOWN);
        }
    }
}
