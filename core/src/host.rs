//! The interface that a host implements for a shard, and the one through which it drives the shard.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::base::id::{ConnId, DialId, ShardId};
use crate::base::time::Time;
use crate::boot::Boot;
use crate::config::{Config, Options};
use crate::effect::{Actions, Effect, Over, Store};
use crate::input::Input;
pub use crate::peer_message::{PeerMessage, Ticket};
use crate::settings::NodeAddress;
use crate::shard::Shard;
use crate::telemetry::event::LogEvent;
pub use crate::telemetry::metrics::{OutboxMetrics, OutboxRow, OutboxRows, Usage};
pub use crate::transport::http2::{Http2Event, Http2Limits};
pub use crate::transport::raw::Accepted;
use crate::users::Reload;
pub use crate::webhook::{CALL_TIMEOUT, CallId, UrlRequest, UrlResponse};

/// The I/O that a host performs for one shard. No method may block. Calls about a socket that is gone are ignored.
pub trait Host {
    /// Queues bytes on a socket. All subscribers of a message share them.
    fn send(&mut self, conn: ConnId, bytes: Bytes);
    /// Drops what is queued after the frame that is being written.
    fn truncate(&mut self, conn: ConnId);
    /// Shuts down the sending side once the queue is written.
    fn finish(&mut self, conn: ConnId);
    /// Closes the socket now.
    fn close(&mut self, conn: ConnId);
    /// Pauses or resumes reading.
    fn read(&mut self, conn: ConnId, wanted: bool);
    /// Passes a message to another shard. The queue needs no limit, because shards pause the senders.
    fn forward(&mut self, peer: ShardId, message: PeerMessage);
    /// Connects to another node or to this service's API, trying each address of a name in turn. Reports `Linked` or `DialFailed`
    /// within [`Config::dial_timeout`]. Only shard 0 dials.
    fn dial(&mut self, dial: DialId, address: NodeAddress, over: Over);
    /// Looks up a name, and reports `Resolved`.
    fn resolve(&mut self, host: String);
    /// Changes the data directory, after all earlier changes.
    fn store(&mut self, store: Store);
    /// Makes the process exit with status 1 and this message, once every shard has stopped.
    fn fail(&mut self, why: String);
    /// Logs an event. The default discards it.
    fn log(&mut self, _event: LogEvent) {}
    /// Measures the resource usage of the process, and reports `Measured`. It is called only for a shard that was created
    /// [`with_usage`](Shard::with_usage).
    fn measure(&mut self, _ticket: Ticket) {}
    /// Sends a webhook request, and reports `UrlAnswered` within [`CallId::timeout`]. The default does
    /// nothing, so each request times out.
    fn call_url(&mut self, _call: CallId, _request: UrlRequest) {}
    /// Cancels a webhook request.
    fn hang_up(&mut self, _call: CallId) {}
    /// Loads `WRS_JWT_KEYS` because a token names an unknown key, and passes the result to every shard as a
    /// [`Reload::keys`] with `was_requested`. A call during such a load, or within [`KEY_REQUEST_INTERVAL`](crate::users::KEY_REQUEST_INTERVAL)
    /// of its end, needs no further load. The default does nothing, so the token is refused after a few seconds.
    fn load_keys(&mut self) {}
    /// Reads the rows that stay in the table of `WRS_OUTBOX`, and reports `OutboxListed`. The default does nothing, so the request times out.
    fn list_outbox(&mut self, _request: u64) {}
    /// Passes a message to the node's store for durable channels, which all shards share and which `wrs-node` runs on a thread.
    /// The first one is sent when the first durable channel exists. The default discards it, so such channels are unavailable.
    fn storage(&mut self, _message: Bytes) {}
    /// Lets `wrs-node` take such a message before it is encoded.
    #[doc(hidden)]
    fn storage_input(&mut self, input: crate::effect::StorageInput) {
        self.storage(input.encode());
    }
    /// Sets the trailers with which an HTTP/2 stream ends after its [`finish`](Host::finish). More of the response may
    /// follow this call.
    fn trailers(&mut self, _stream: ConnId, _trailers: http::HeaderMap) {}
    /// Opens a TCP connection for a tunnel, and reports the result to this shard with [`Machine::connected`] within `timeout`. The
    /// default does nothing, so the attempt times out.
    fn connect(&mut self, _attempt: u64, _address: NodeAddress, _timeout: Duration) {}
    /// Passes a command to the node's [`bridge`](crate::bridge), if `WRS_BRIDGE` is set. The default discards it.
    fn bridge(&mut self, _command: crate::bridge::Command) {}
    /// Passes a request to the node's [`Link`](crate::redis::Link), if `WRS_ENGINE` is set. The default discards it.
    fn engine(&mut self, _request: crate::redis::Request) {}
    /// Stops accepting clients.
    fn stop_listening(&mut self);
    /// Notes that this shard has drained.
    fn stop(&mut self);
}

/// What a host's event loop drives: a [`Shard`], or a mock in a test of the loop.
pub trait Machine {
    /// Handles one input, and appends its effects to `out`.
    fn handle(&mut self, now: Time, input: Input<'_>, out: &mut Actions);
    /// When [`Input::Timeout`] is due.
    fn deadline(&self) -> Option<Time>;
    /// Appends the sockets whose deadline has passed at `now`. Before the next [`Input::Timeout`], read them, write to them and
    /// report [`Input::Taken`], so that a node which has stalled does not time out its clients.
    fn due(&self, now: Time, sockets: &mut Vec<ConnId>) {
        let _ = (now, sockets);
    }
    /// Replaces [`Input::Taken`] if the system also reports the socket's `unsent` bytes: those that it has accepted, but could not
    /// transmit yet. They tell a slow reader from a proxy that acknowledges for a vanished client. The default passes on `Taken`.
    fn acknowledged(&mut self, now: Time, conn: ConnId, bytes: u64, unsent: u64, out: &mut Actions) {
        let _ = unsent;
        self.handle(now, Input::Taken { conn, bytes }, out);
    }
    /// Returns the bytes that are missing from a client's frame that is longer than one read. They complete at most one message,
    /// so a loop may read them at once, while the start of the frame is still in the cache.
    fn missing(&self, conn: ConnId) -> usize {
        let _ = conn;
        0
    }
    /// Reports that the host holds `bytes` of a client's input that it has not delivered yet, such as an incomplete TLS record.
    /// Call it whenever the number changes. The bytes count towards `WRS_CLIENT_MEMORY`, and the connection is closed if they do not
    /// fit.
    fn buffered(&mut self, now: Time, conn: ConnId, bytes: usize, out: &mut Actions) {
        let _ = (now, conn, bytes, out);
    }
    /// Reports a connection on a port of `WRS_LISTEN`, in place of [`Input::Opened`]. All other inputs and actions apply to it as
    /// usual. The default closes it.
    fn accepted(&mut self, now: Time, accepted: Accepted, out: &mut Actions) {
        let _ = now;
        out.emit(Effect::Close { conn: accepted.conn });
    }
    /// Reports that the TLS handshake of a connection from [`Machine::accepted`] is complete, before any of its input. The client
    /// joins its channel only then.
    fn secured(&mut self, now: Time, conn: ConnId, out: &mut Actions) {
        let _ = (now, conn, out);
    }
    /// Reports that a client has sent plain HTTP to a TLS port, before any of its input. The shard responds with a 400 that names
    /// the cause. Without this call, the 400 says only that the request is malformed.
    fn unencrypted(&mut self, now: Time, conn: ConnId, out: &mut Actions) {
        let _ = (now, conn, out);
    }
    /// Reports the result of [`Host::connect`]: the new socket and its peer, or why there is none. All other inputs and actions
    /// apply to the socket as usual. The default closes it.
    fn connected(&mut self, now: Time, attempt: u64, result: Result<(ConnId, IpAddr), String>, out: &mut Actions) {
        let _ = (now, attempt);
        if let Ok((conn, _)) = result {
            out.emit(Effect::Close { conn });
        }
    }
    /// Returns the limits of HTTP/2 connections if `WRS_HTTP2` is set. The default is `None`. A host need not support HTTP/2.
    fn http2_limits(&self) -> Option<Http2Limits> {
        None
    }
    /// Reports an HTTP/2 connection or one of its streams. The default ignores it.
    fn http2(&mut self, now: Time, event: Http2Event<'_>, out: &mut Actions) {
        let _ = (now, event, out);
    }
    /// Replaces the key set or the namespaces. The default ignores it.
    fn reload(&mut self, now: Time, reload: Reload, out: &mut Actions) {
        let _ = (now, reload, out);
    }
    /// Whether new client connections should go to the other shards, because this one relays the node's traffic to other nodes.
    /// Ask shard 0 for each connection. It still serves any that it gets. The default is false.
    fn is_reserved_for_links(&self) -> bool {
        false
    }
    /// Whether so much output is unsent, by the last [`Input::Backlog`], that a host should encrypt or frame only small pieces
    /// ahead of each write. Connections cannot share those. The default is false.
    fn has_large_backlog(&self) -> bool {
        false
    }
}

impl Shard {
    /// Creates shard `here` of the node that `boot` describes. Shards are numbered from 0 to `boot.config.shards - 1`.
    pub fn new(here: ShardId, boot: Boot) -> Self {
        Shard::with_config(here, Arc::new(boot.config.to_internal()), boot)
    }

    /// Applies the settings that are not fields of [`Config`]. Call it before the first input, and after
    /// [`access::prepare`](crate::access::prepare). The host reports the connections of [`Options::listeners`] with
    /// [`Machine::accepted`].
    pub fn with_options(mut self, options: &Options) -> Self {
        self.configure(Arc::new(options.to_internal(&Config::from_internal(self.config().clone()))));
        self
    }
}

impl Machine for Shard {
    #[inline]
    fn handle(&mut self, now: Time, input: Input<'_>, out: &mut Actions) {
        Shard::handle(self, now, input, out);
    }

    fn deadline(&self) -> Option<Time> {
        Shard::deadline(self)
    }

    fn due(&self, now: Time, sockets: &mut Vec<ConnId>) {
        Shard::due(self, now, sockets);
    }

    fn acknowledged(&mut self, now: Time, conn: ConnId, bytes: u64, unsent: u64, out: &mut Actions) {
        self.host_acknowledged(now, conn, bytes, unsent, out);
    }

    fn missing(&self, conn: ConnId) -> usize {
        Shard::missing(self, conn)
    }

    fn buffered(&mut self, now: Time, conn: ConnId, bytes: usize, out: &mut Actions) {
        self.host_buffered(now, conn, bytes, out);
    }

    fn accepted(&mut self, now: Time, accepted: Accepted, out: &mut Actions) {
        self.call_adapters(now, out, |adapters, io| adapters.on_accepted(io, accepted));
    }

    fn secured(&mut self, now: Time, conn: ConnId, out: &mut Actions) {
        self.call_adapters(now, out, |adapters, io| adapters.on_secured(io, conn));
    }

    fn unencrypted(&mut self, now: Time, conn: ConnId, out: &mut Actions) {
        self.call_adapters(now, out, |adapters, io| adapters.on_unencrypted(io, conn));
    }

    fn connected(&mut self, now: Time, attempt: u64, result: Result<(ConnId, IpAddr), String>, out: &mut Actions) {
        self.call_adapters(now, out, |adapters, io| adapters.on_connected(io, attempt, result));
    }

    fn http2_limits(&self) -> Option<Http2Limits> {
        Shard::http2_limits(self)
    }

    fn http2(&mut self, now: Time, event: Http2Event<'_>, out: &mut Actions) {
        self.call_adapters(now, out, |adapters, io| adapters.on_http2(io, event));
    }

    fn reload(&mut self, now: Time, reload: Reload, out: &mut Actions) {
        self.call_adapters(now, out, |adapters, io| {
            io.broker.reload(&mut io.cx, reload);
            adapters.wake_schedules(io);
        });
    }

    fn is_reserved_for_links(&self) -> bool {
        Shard::is_reserved_for_links(self)
    }

    fn has_large_backlog(&self) -> bool {
        Shard::has_large_backlog(self)
    }
}

/// Calls one method of `host` for each effect, in order, and leaves the list empty.
#[inline]
pub fn perform(actions: &mut Actions, host: &mut impl Host) {
    // Most inputs have no effect.
    if !actions.is_empty() {
        perform_each(actions, host);
    }
}

fn perform_each(actions: &mut Actions, host: &mut impl Host) {
    for effect in actions.drain_unencoded() {
        match effect {
            Effect::Send { conn, bytes } => host.send(conn, bytes),
            Effect::Truncate { conn } => host.truncate(conn),
            Effect::Finish { conn } => host.finish(conn),
            Effect::Close { conn } => host.close(conn),
            Effect::Pause { conn } => host.read(conn, false),
            Effect::Resume { conn } => host.read(conn, true),
            Effect::Trailers { conn, trailers } => host.trailers(conn, *trailers),
            Effect::Forward { peer, message } => host.forward(peer, message),
            Effect::Dial { dial, address, over } => host.dial(dial, address, over),
            Effect::Connect { attempt, address, timeout } => host.connect(attempt, address, timeout),
            Effect::Resolve { host: name } => host.resolve(name),
            Effect::CallUrl { call, request } => host.call_url(call, *request),
            Effect::HangUp { call } => host.hang_up(call),
            Effect::Store(store) => host.store(store),
            Effect::Storage(message) => host.storage(message),
            Effect::StorageInput(input) => host.storage_input(input),
            Effect::Bridge(command) => host.bridge(command),
            Effect::Engine(request) => host.engine(request),
            Effect::LoadKeys => host.load_keys(),
            Effect::ListOutbox { request } => host.list_outbox(request),
            Effect::Measure { ticket } => host.measure(ticket),
            Effect::Log(event) => host.log(event),
            Effect::Fail { why } => host.fail(why),
            Effect::StopListening => host.stop_listening(),
            Effect::Stop => host.stop(),
        }
    }
}
