//! Performs a shard's actions on its sockets, on the queues to its siblings and on the node's services.

use std::time::Duration;

use bytes::Bytes;
use wrs_core::access::Reload;
use wrs_core::action::{Over, Store};
use wrs_core::config::NodeAddress;
use wrs_core::event::LogEvent;
use wrs_core::host::{CallId, Host, PeerMessage, Ticket, UrlRequest};
use wrs_core::id::{ConnId, DialId, ShardId};
use wrs_core::wire::backlog::{Backlog, Held};

use crate::net::http2::{Http2, Protocol, Stream};
use crate::net::watch::Watched;
use crate::process::log::Log;
use crate::process::memory::Memory;
use crate::services::NodeServices;
use crate::services::bridge::BridgeThread;
use crate::services::engine::EngineThread;
use crate::services::http_client::WebhookSender;
use crate::services::storage::QueuedInput;
use crate::services::thread::Handle;
use crate::services::usage::Meter;
use crate::shard::backlogs::Backlogs;
use crate::shard::balance::assign;
use crate::shard::coalescer::Coalescer;
use crate::shard::conn::Conn;
use crate::shard::connector::Connector;
use crate::shard::conns::Conns;
use crate::shard::envelope::Envelope;
use crate::shard::mesh::{Mesh, ShardQueue};
use crate::shard::storage::LazyStorage;

/// The I/O resources of one shard, and its implementation of [`Host`].
pub struct ShardIo<W> {
    /// The shard's connections.
    pub conns: Conns<Conn<W>>,
    /// The connections that have output to write.
    pub coalescer: Coalescer,
    /// Connections that were resumed and have input buffered from their pause.
    pub resumed: Vec<ConnId>,
    /// The unsent output of blocked clients.
    pub backlog: Backlog,
    /// The backlog sizes of this shard and its siblings.
    pub backlogs: Backlogs,
    pub(crate) http2: Http2,
    pub(crate) connector: Connector,
    memory: Memory,
    /// Whether clients are still accepted.
    pub listening: bool,
    /// How many shards have drained, as far as this one knows.
    pub stopped: usize,
    /// The first fatal error, if any.
    pub failure: Option<String>,
    here: ShardId,
    mesh: Mesh,
    /// The shards to wake at the end of this iteration.
    needs_wake: Vec<bool>,
    /// The storage handle is dropped before `services`, which holds the lock on the data directory.
    storage: Handle<LazyStorage>,
    bridge: Handle<BridgeThread>,
    engine: Handle<EngineThread>,
    /// Present on shard 0.
    services: Option<NodeServices>,
    /// Present if webhooks are enabled.
    webhooks: Option<WebhookSender>,
    log: Log,
    meter: Meter,
}

impl<W: Watched> ShardIo<W> {
    /// Creates the I/O resources of shard `here`. Only shard 0 has `services`.
    pub fn new(
        here: ShardId,
        mesh: Mesh,
        (services, webhooks): (Option<NodeServices>, Option<WebhookSender>),
        log: Log,
        meter: Meter,
    ) -> Self {
        let held: Vec<Held> = mesh.queues().iter().map(|queue| queue.held().clone()).collect();
        ShardIo {
            conns: Conns::new(mesh.queue(here).map(ShardQueue::load).cloned().unwrap_or_default()),
            backlog: Backlog::new(mesh.queue(here).map(ShardQueue::held).cloned().unwrap_or_default()),
            backlogs: Backlogs::new(here.0.into(), held),
            http2: Http2::default(),
            connector: Connector::new(),
            memory: Memory::default(),
            coalescer: Coalescer::default(),
            resumed: Vec::new(),
            listening: true,
            stopped: 0,
            failure: None,
            here,
            needs_wake: vec![false; mesh.queues().len()],
            bridge: Handle::new(mesh.bridge()),
            engine: Handle::new(mesh.engine()),
            mesh,
            storage: Handle::new(None),
            services,
            webhooks,
            log,
            meter,
        }
    }

    pub(crate) fn with_storage(self, storage: Handle<LazyStorage>) -> Self {
        ShardIo { storage, ..self }
    }

    /// Whether every shard has drained.
    pub fn all_stopped(&self) -> bool {
        self.stopped >= self.mesh.queues().len()
    }

    /// Schedules a write of a socket.
    pub fn schedule_write(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get(id) {
            self.coalescer.add(id, &mut conn.waiting, 0, conn.is_link);
        }
    }

    /// Removes a connection and closes its socket.
    pub(crate) fn remove(&mut self, id: ConnId) {
        if let Some(connection) = self.http2.connections.remove(id)
            && let Some(conn) = self.conns.get(id)
        {
            // The GOAWAY frame, as far as the socket takes it.
            conn.line.push(connection.abort());
            conn.flush(&mut Vec::new(), &mut self.backlog);
        }
        self.conns.remove(id);
    }

    /// Changes an HTTP/2 stream that has `bytes` more to send, and schedules a write of its socket.
    #[inline(never)]
    fn update_stream(&mut self, id: ConnId, bytes: usize, change: impl FnOnce(&mut Stream, &mut Backlog)) {
        if let Some(socket) = self.http2.update(id, |stream| change(stream, &mut self.backlog))
            && let Some(conn) = self.conns.get(socket)
        {
            self.coalescer.add(socket, &mut conn.waiting, bytes, false);
        }
    }

    /// Queues an envelope for another shard, which is woken at the end of the iteration.
    pub fn send_to_shard(&mut self, shard: usize, envelope: Envelope) {
        if let (Some(queue), Some(needs_wake)) = (self.mesh.queues().get(shard), self.needs_wake.get_mut(shard)) {
            queue.push(envelope);
            *needs_wake = true;
        }
    }

    /// Wakes another shard at the end of the iteration.
    pub(crate) fn wake_later(&mut self, shard: usize) {
        if let Some(needs_wake) = self.needs_wake.get_mut(shard) {
            *needs_wake = true;
        }
    }

    pub(crate) fn take_reloads(&self) -> Vec<Reload> {
        self.mesh.queue(self.here).map(ShardQueue::take_reloads).unwrap_or_default()
    }

    /// Chooses the shard for a new connection and counts it there. `next_shard` is the shard after the previous choice.
    pub fn choose(&self, next_shard: usize) -> usize {
        self.choose_from(0, next_shard)
    }

    /// Like [`ShardIo::choose`], among the shards from `first` on. There must be at least one.
    pub(crate) fn choose_from(&self, first: usize, next_shard: usize) -> usize {
        first + assign(self.mesh.queues().iter().skip(first).map(ShardQueue::load), next_shard.saturating_sub(first))
    }

    /// Reserves a slot for a connection that was not assigned by [`ShardIo::choose`], and counts it towards this
    /// shard's load.
    pub fn reserve(&mut self) -> ConnId {
        self.count_connection();
        self.conns.reserve()
    }

    /// Counts a connection towards this shard's load.
    pub(crate) fn count_connection(&self) {
        if let Some(queue) = self.mesh.queue(self.here) {
            queue.load().add();
        }
    }

    /// Returns free memory to the operating system if usage has dropped enough.
    pub fn release_memory(&mut self) {
        let usage = |queue: &ShardQueue| (queue.load().count(), queue.held().bytes());
        let all = || self.mesh.queues().iter().map(usage).fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        if let Some(queue) = self.mesh.queue(self.here) {
            self.memory.update(usage(queue), all);
        }
    }

    /// Wakes the storage and bridge threads, and the shards that have new messages or must learn of this shard's
    /// backlog.
    pub fn wake_pending(&mut self) {
        self.storage.flush();
        self.bridge.flush();
        self.engine.flush();
        for shard in self.backlogs.to_wake() {
            if let Some(needs_wake) = self.needs_wake.get_mut(shard) {
                *needs_wake = true;
            }
        }
        for (queue, needs_wake) in self.mesh.queues().iter().zip(&mut self.needs_wake) {
            if std::mem::take(needs_wake) {
                queue.wake();
            }
        }
    }
}

impl<W: Watched> Host for ShardIo<W> {
    fn send(&mut self, id: ConnId, bytes: Bytes) {
        if let Some(conn) = self.conns.get(id) {
            self.coalescer.add(id, &mut conn.waiting, bytes.len(), conn.is_link);
            if conn.is_link {
                conn.line.push(bytes);
            } else {
                conn.line.push_shared(bytes, &mut self.backlog);
            }
        } else {
            self.update_stream(id, bytes.len(), |stream, backlog| stream.push(bytes, backlog));
        }
    }

    fn truncate(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get(id) {
            conn.line.truncate();
        }
    }

    fn finish(&mut self, id: ConnId) {
        match self.conns.get(id) {
            Some(conn) if conn.protocol != Protocol::Http2 => conn.line.finish(),
            Some(_) => {
                if let Some(connection) = self.http2.connections.get(id) {
                    connection.shut_down();
                }
            }
            None => return self.update_stream(id, 0, |stream, _| stream.finish()),
        }
        self.schedule_write(id);
    }

    fn close(&mut self, id: ConnId) {
        if let Some(socket) = self.http2.remove_stream(id) {
            self.schedule_write(socket);
        }
        self.remove(id);
    }

    fn read(&mut self, id: ConnId, wanted: bool) {
        match self.conns.get(id).map(|conn| conn.set_reading(wanted)) {
            Some(true) => self.resumed.push(id),
            Some(false) => {}
            None => self.update_stream(id, 0, |stream, _| stream.set_paused(!wanted)),
        }
    }

    fn forward(&mut self, peer: ShardId, message: PeerMessage) {
        self.send_to_shard(usize::from(peer.0), Envelope::Peer(self.here, message));
    }

    fn dial(&mut self, dial: DialId, address: NodeAddress, over: Over) {
        if let Some(services) = &self.services {
            services.dial(dial, address, over);
        }
    }

    fn resolve(&mut self, host: String) {
        if let Some(services) = &self.services {
            services.resolve(host);
        }
    }

    fn call_url(&mut self, call: CallId, request: UrlRequest) {
        if let Some(webhooks) = &self.webhooks {
            webhooks.send(self.here, call, request, self.mesh.notifier(self.here));
        }
    }

    fn hang_up(&mut self, call: CallId) {
        if let Some(webhooks) = &self.webhooks {
            webhooks.cancel(self.here, call);
        }
    }

    fn load_keys(&mut self) {
        if let Some(reloader) = self.mesh.reloader() {
            reloader.request_keys();
        }
    }

    fn list_outbox(&mut self, request: u64) {
        crate::services::outbox::list(request, self.mesh.notifier(self.here));
    }

    fn store(&mut self, store: Store) {
        if let Some(services) = &self.services {
            services.store(store);
        }
    }

    fn storage(&mut self, message: Bytes) {
        self.storage.push(QueuedInput::Encoded(message));
    }

    fn storage_input(&mut self, input: wrs_core::unstable::StorageInput) {
        self.storage.push(QueuedInput::Value(input.0));
    }

    fn connect(&mut self, attempt: u64, address: NodeAddress, timeout: Duration) {
        if let Some(shard) = self.mesh.queue(self.here) {
            self.connector.connect(attempt, address, timeout, shard);
        }
    }

    fn trailers(&mut self, stream: ConnId, trailers: http::HeaderMap) {
        self.update_stream(stream, 0, |stream, _| stream.set_trailers(trailers));
    }

    fn bridge(&mut self, command: wrs_core::bridge::Command) {
        self.bridge.push(command);
    }

    fn engine(&mut self, request: wrs_core::shared::Request) {
        self.engine.push(request);
    }

    fn fail(&mut self, why: String) {
        self.failure.get_or_insert(why);
    }

    fn log(&mut self, event: LogEvent) {
        self.log.write(event);
    }

    fn measure(&mut self, ticket: Ticket) {
        self.meter.measure(ticket, self.mesh.notifier(self.here));
    }

    fn stop_listening(&mut self) {
        self.listening = false;
    }

    fn stop(&mut self) {
        // The shard keeps running until all have stopped, because its siblings may still send it requests.
        self.stopped += 1;
        let here = usize::from(self.here.0);
        for shard in (0..self.mesh.queues().len()).filter(|shard| *shard != here) {
            self.send_to_shard(shard, Envelope::Stopped);
        }
    }
}
