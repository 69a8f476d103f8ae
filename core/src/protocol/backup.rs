//! `GET /backup`: streams the catalogue and the durable channels. The next part is produced only when the client has read the last.
//!
//! The catalogue is copied right after the storage has fixed its rows, so it lacks only the channels that were deleted meanwhile.
//! A restore deletes their data.

use std::net::IpAddr;
use std::time::Duration;

use ::http::StatusCode;
use bytes::BytesMut;
use wrs_storage::protocol::{BackupError, BackupEvent, Health};

use super::adapter::{Adapter, NodeEvent};
use super::io::{AdapterTimer, Io};
use super::request::{HttpRequest, not_serving, shutting_down};
use crate::api::RETRY_AFTER;
use crate::api::problem::Problem;
use crate::backup::{Header, Writer};
use crate::base::error_code::ErrorCode;
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::broker::Broker;
use crate::broker::bus::interface::{AdapterId, Key, Notification, Tag};
use crate::codec::http::{BodyStream, Dated, ResponseHead};
use crate::control_plane::offline::Export;
use crate::settings::VERSION;
use crate::telemetry::event::Event;
use crate::transport::http1::StreamId;
use crate::transport::session::Listing;

pub(super) const ID: AdapterId = AdapterId(15);

/// How long a backup waits for the storage's leader and for the next checkpoint.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// A request that waits for the storage.
#[derive(Debug)]
struct Starting {
    stream: StreamId,
    from: IpAddr,
    timer: Option<Time>,
}

/// A response in progress.
#[derive(Debug)]
struct Download {
    conn: ConnId,
    from: IpAddr,
    body: BodyStream,
    writer: Writer,
    catalogue: Export,
    has_rows: bool,
    sent_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Backups {
    /// At most one of these two is present.
    starting: Option<Starting>,
    download: Option<Box<Download>>,
    /// Identifies the current request to the broker.
    key: u64,
}

fn busy() -> Problem {
    Problem::new(StatusCode::CONFLICT, "Another backup of this node is in progress.").coded(ErrorCode::BackupRunning)
}

fn unavailable(reason: &str) -> Problem {
    let detail = format!("The backup cannot start, because {reason}. GET /cluster shows the state of the storage.");
    Problem::unavailable(detail, RETRY_AFTER).coded(ErrorCode::StorageUnavailable)
}

/// Names the nodes that can make a backup, unless this node is about to become one of them.
fn no_replica(broker: &Broker) -> Problem {
    let (overview, members) = (broker.storage_overview(), broker.members());
    let nodes =
        overview.replicas(members).filter(|replica| replica.is_voter && Some(replica.node) != broker.own_node());
    let nodes =
        nodes.filter_map(|replica| Some(format!("{} ({})", replica.node, members.get(replica.node)?.address.host)));
    let nodes = nodes.collect::<Vec<_>>().join(", ");
    if nodes.is_empty() || overview.local.health == Health::Opening {
        return unavailable("this node's replica is not open");
    }
    let detail =
        format!("This node has no usable replica of the durable channels. Back up one of these nodes: {nodes}.");
    Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::NoReplica)
}

fn describe(error: BackupError) -> &'static str {
    match error {
        BackupError::Busy => "another backup is in progress",
        BackupError::NoReplica => "the node has closed its replica",
        BackupError::Idle => "the client has read too little for a minute",
        BackupError::DiskLow => {
            "the node's disk is filling up, and publishers need the space that the backup keeps in use"
        }
    }
}

/// Writes the head of the response.
fn begin(io: &mut Io, stream: StreamId, out: &mut BytesMut) -> BodyStream {
    io.broker.metrics_mut().count_response(200);
    let date = io.transport.date();
    let head = ResponseHead::begin(out, Dated { terms: stream.framing(), date: &date }, StatusCode::OK)
        .header("Content-Type", "application/octet-stream")
        .header("Cache-Control", "no-store, no-transform")
        // Keeps nginx from spooling the secrets to its disk.
        .header("X-Accel-Buffering", "no");
    io.transport.cors(stream.conn()).put(head).stream()
}

impl Download {
    /// Appends what the writer has encoded to `out`.
    fn take_output(&mut self, mut out: BytesMut) -> BytesMut {
        let output = self.writer.take();
        self.sent_bytes += output.len() as u64;
        self.body.piece(&mut out, &output);
        out
    }

    /// Sends what the writer has encoded after `out`. [`Backups::on_writable`] follows.
    fn send(&mut self, io: &mut Io, out: BytesMut) {
        let listing = Listing { after: None, left: 0, first: false, stream: self.body };
        io.conns().send_list_part(self.conn, listing, self.take_output(out).freeze());
    }
}

impl Backups {
    pub(super) fn start(&mut self, io: &mut Io, request: &HttpRequest) -> Result<(), Problem> {
        if io.cx.is_draining() {
            return Err(shutting_down());
        }
        if request.is_head() {
            let mut out = BytesMut::new();
            let body = begin(io, request.stream, &mut out);
            io.conns().end_list(request.conn(), out.freeze(), !body.closes());
            return Ok(());
        }
        if self.starting.is_some() || self.download.is_some() {
            return Err(busy());
        }
        self.key += 1;
        let mut timer = None;
        io.set_timer(&mut timer, ID, AdapterTimer::Step, Some(io.cx.now + START_TIMEOUT));
        self.starting = Some(Starting { stream: request.stream, from: request.from, timer });
        io.broker.start_backup(&mut io.cx, Tag { adapter: ID, key: Key(self.key) });
        Ok(())
    }

    pub(super) fn streams_to(&self, conn: ConnId) -> bool {
        self.download.as_ref().is_some_and(|download| download.conn == conn)
    }

    pub(super) fn on_writable(&mut self, io: &mut Io, conn: ConnId) {
        let (Some(download), Some(_)) = (&mut self.download, io.transport.take_due_list_chunk(conn)) else { return };
        match download.catalogue.next() {
            Some(part) => {
                download.writer.catalogue(&part);
                download.send(io, BytesMut::new());
            }
            None if download.has_rows => io.broker.request_backup_rows(&mut io.cx),
            None => self.finish(io),
        }
    }

    #[inline]
    pub(super) fn on_closed(&mut self, io: &mut Io, conn: ConnId) {
        if self.streams_to(conn) {
            self.abandon(io, "the connection has closed");
        } else if self.starting.as_ref().is_some_and(|starting| starting.stream.conn() == conn) {
            self.take_starting(io);
            io.broker.end_backup(&mut io.cx);
        }
    }

    fn take_starting(&mut self, io: &mut Io) -> Option<Starting> {
        let mut starting = self.starting.take()?;
        io.set_timer(&mut starting.timer, ID, AdapterTimer::Step, None);
        Some(starting)
    }

    /// Responds to the waiting request, if there is one.
    fn refuse(&mut self, io: &mut Io, problem: Problem) {
        if let Some(starting) = self.take_starting(io) {
            io.broker.end_backup(&mut io.cx);
            io.respond(starting.stream, Err(problem));
        }
    }

    fn on_started(&mut self, io: &mut Io, storage_bytes: Option<u64>) {
        let Some(Starting { stream, from, .. }) = self.take_starting(io) else { return };
        let header =
            Header { time: io.broker.millis(), release: VERSION.to_owned(), storage_bytes: storage_bytes.unwrap_or(0) };
        let mut out = BytesMut::new();
        let download = Download {
            conn: stream.conn(),
            from,
            body: begin(io, stream, &mut out),
            writer: Writer::new(&header),
            catalogue: Export::new(io.broker.catalogue().clone()),
            has_rows: storage_bytes.is_some(),
            sent_bytes: 0,
        };
        io.cx.out.log(Event::BackupStarted { from });
        self.download.insert(Box::new(download)).send(io, out);
    }

    fn finish(&mut self, io: &mut Io) {
        let Some(mut download) = self.download.take() else { return };
        io.broker.end_backup(&mut io.cx);
        download.writer.end();
        let mut out = download.take_output(BytesMut::new());
        download.body.end(&mut out);
        io.cx.out.log(Event::BackupFinished { from: download.from, bytes: download.sent_bytes });
        io.conns().end_list(download.conn, out.freeze(), !download.body.closes());
    }

    /// Ends the response in progress with its reason and without its last chunk, so that no client takes it for complete.
    fn abandon(&mut self, io: &mut Io, reason: &str) {
        let Some(mut download) = self.download.take() else { return };
        io.broker.end_backup(&mut io.cx);
        io.cx.out.log(Event::BackupFailed { from: download.from, reason: reason.to_owned() });
        download.writer.fail(reason);
        io.conns().send_part(download.conn, download.take_output(BytesMut::new()).freeze());
        io.conns().finish(download.conn);
    }
}

impl Adapter for Backups {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        let Notification::Backup(event) = notification else { return debug_assert!(false, "{notification:?}") };
        match (event, &mut self.download) {
            _ if key != Key(self.key) => {}
            (BackupEvent::Started { bytes }, _) => self.on_started(io, bytes),
            (BackupEvent::Rows { rows, is_last }, Some(download)) => {
                download.writer.rows(&rows.0);
                download.has_rows = !is_last;
                download.send(io, BytesMut::new());
            }
            (BackupEvent::Rows { .. }, None) => {}
            (BackupEvent::Failed(error), Some(_)) => self.abandon(io, describe(error)),
            (BackupEvent::Failed(BackupError::Busy), None) => self.refuse(io, busy()),
            (BackupEvent::Failed(BackupError::NoReplica), None) => self.refuse(io, no_replica(io.broker)),
            (BackupEvent::Failed(error), None) => self.refuse(io, unavailable(describe(error))),
        }
    }

    fn on_timer(&mut self, io: &mut Io, _timer: AdapterTimer) {
        if let Some(starting) = &mut self.starting {
            starting.timer = None;
        }
        self.refuse(io, unavailable("the storage has no leader, or this node's replica is behind"));
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        match event {
            NodeEvent::Draining => {
                self.refuse(io, shutting_down());
                self.abandon(io, "the node is shutting down");
            }
            // A response in progress has fixed its contents, and needs no cluster.
            NodeEvent::Unavailable => self.refuse(io, not_serving(io.broker)),
            NodeEvent::LastCall | NodeEvent::Stopped | NodeEvent::Evicted | NodeEvent::NodeEnded(_) => {}
        }
    }
}
