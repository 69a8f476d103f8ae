//! What a shard asks its host to do.
//!
//! Perform effects in order. None of them blocks or returns an error: a result comes back as an [`Input`](crate::input::Input).

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use crate::base::id::{ConnId, DialId, ShardId};
use crate::bridge;
use crate::peer_message::PeerMessage;
use crate::peer_message::Ticket;
use crate::redis;
use crate::settings::NodeAddress;
use crate::telemetry::event::{Event, LogEvent};
use crate::webhook::{CallId, UrlRequest};

/// One thing for the host to do. Each has a method in [`Host`](crate::host::Host), which documents it and its fields.
///
/// A host may ignore an effect that it does not know. The feature that needs it is then unavailable.
#[derive(Debug)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are the parameters of the host's methods")]
pub enum Effect {
    /// Queue bytes on a socket. Write them soon, together with all others that are queued, and report `Flushed`.
    Send { conn: ConnId, bytes: Bytes },
    /// Drop what is queued on a socket after the frame that is being written.
    Truncate { conn: ConnId },
    /// Write what is queued, and then shut down the sending side. Keep reading.
    Finish { conn: ConnId },
    /// Close a socket now, and drop what is queued. Do not report `Closed`.
    Close { conn: ConnId },
    /// Stop reading a socket.
    Pause { conn: ConnId },
    /// Read it again.
    Resume { conn: ConnId },
    /// Set the trailers of an HTTP/2 stream.
    Trailers { conn: ConnId, trailers: Box<http::HeaderMap> },
    /// Pass a message to another shard of the node.
    Forward { peer: ShardId, message: PeerMessage },
    /// Connect to another node, or to this service's API.
    Dial { dial: DialId, address: NodeAddress, over: Over },
    /// Open a TCP connection for a tunnel.
    Connect { attempt: u64, address: NodeAddress, timeout: Duration },
    /// Look up the addresses of a name, and report `Resolved`.
    Resolve { host: String },
    /// Send a webhook request.
    CallUrl { call: CallId, request: Box<UrlRequest> },
    /// Cancel a webhook request, and report nothing more about it.
    HangUp { call: CallId },
    /// Change the data directory.
    Store(Store),
    /// Pass a message to the store for durable channels.
    Storage(Bytes),
    /// An [`Effect::Storage`] that is not encoded yet. [`Actions::drain_effects`] never returns it.
    #[doc(hidden)]
    StorageInput(StorageInput),
    /// Pass a command to the bridge.
    Bridge(bridge::Command),
    /// Pass a request to the link to the engine of the shared channels.
    Engine(redis::Request),
    /// Load `WRS_JWT_KEYS` again.
    LoadKeys,
    /// Measure the resource usage of the process, and report `Measured`.
    Measure { ticket: Ticket },
    /// Read the rows that stay in the outbox, and report `OutboxListed`.
    ListOutbox { request: u64 },
    /// Log an event.
    Log(LogEvent),
    /// The node has failed. Once every shard has stopped, exit with this message and status 1.
    Fail { why: String },
    /// Accept no more clients. Keep accepting links, which a node needs to leave its cluster.
    StopListening,
    /// This shard has drained. The process may exit once all of them have.
    Stop,
}

/// For this project's other crates: a message for the store of durable channels.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct StorageInput(pub Box<wrs_storage::protocol::Input>);

impl StorageInput {
    pub(crate) fn encode(&self) -> Bytes {
        wrs_storage::protocol::encode(&self.0)
    }
}

/// The protocol of a connection that [`Effect::Dial`] opens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Over {
    /// A link between nodes. It uses TLS if `WRS_NODE_SSL_CERT_PATH` is set.
    Link,
    /// HTTP, or HTTPS if `WRS_PUBLIC_SSL` is set. Any certificate is accepted, because nothing secret is sent.
    Api,
}

/// A file in the data directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FileName {
    /// The node's identity: `node`.
    Identity,
    /// A segment of the log: `log-` and its number in sixteen hexadecimal digits.
    Segment(u64),
    /// A snapshot: `snapshot-` and its log index in the same form.
    Snapshot(u64),
}

impl FileName {
    /// Returns `None` for a name that does not belong in a data directory.
    pub fn parse(name: &str) -> Option<Self> {
        if name == "node" {
            return Some(FileName::Identity);
        }
        let (kind, digits) = name.split_once('-')?;
        let plain = digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let number = u64::from_str_radix(digits, 16).ok().filter(|_| plain && digits.len() == 16)?;
        match kind {
            "log" => Some(FileName::Segment(number)),
            "snapshot" => Some(FileName::Snapshot(number)),
            _ => None,
        }
    }
}

impl fmt::Display for FileName {
    /// The name in the directory, which [`FileName::parse`] reads.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileName::Identity => f.write_str("node"),
            FileName::Segment(number) => write!(f, "log-{number:016x}"),
            FileName::Snapshot(number) => write!(f, "snapshot-{number:016x}"),
        }
    }
}

/// An operation on the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Store {
    /// Append to a file, creating it if necessary.
    Append {
        /// The file.
        file: FileName,
        /// The data.
        bytes: Bytes,
        /// If set, sync the file and report `Persisted` with this number. One sync may cover several records.
        record: Option<u64>,
    },
    /// Replace a file atomically, so that a crash leaves either the old or the new content.
    Replace {
        /// The file.
        file: FileName,
        /// The data.
        bytes: Bytes,
        /// If set, report `Persisted` with this number once the file is durable.
        record: Option<u64>,
    },
    /// Truncate a file and sync it. This removes what a crash has left at its end.
    Truncate {
        /// The file.
        file: FileName,
        /// The file's new length in bytes.
        length: u64,
    },
    /// Delete a file if it exists.
    Remove {
        /// The file.
        file: FileName,
    },
}

/// A list of [`Effect`]s in order. The host owns it, and reuses it for every input.
#[derive(Debug, Default)]
pub struct Actions {
    effects: Vec<Effect>,
}

impl Actions {
    /// Creates an empty list.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends an effect.
    #[inline]
    pub fn emit(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Appends a log event.
    pub(crate) fn log(&mut self, event: Event) {
        self.emit(Effect::Log(LogEvent(event)));
    }

    pub(crate) fn send_to_storage(&mut self, message: Bytes) {
        self.emit(Effect::Storage(message));
    }

    pub(crate) fn pass_to_storage(&mut self, input: wrs_storage::protocol::Input) {
        self.emit(Effect::StorageInput(StorageInput(Box::new(input))));
    }

    pub(crate) fn send_to_bridge(&mut self, command: impl Into<bridge::Command>) {
        self.emit(Effect::Bridge(command.into()));
    }

    pub(crate) fn set_trailers(&mut self, conn: ConnId, trailers: http::HeaderMap) {
        self.emit(Effect::Trailers { conn, trailers: Box::new(trailers) });
    }

    /// Removes and returns all effects in order, and keeps the memory.
    #[inline]
    pub fn drain_effects(&mut self) -> impl Iterator<Item = Effect> + '_ {
        self.drain_unencoded().map(Effect::encoded)
    }

    #[inline]
    pub(crate) fn drain_unencoded(&mut self) -> impl Iterator<Item = Effect> + '_ {
        self.effects.drain(..)
    }

    /// Removes and returns the effects that `is_wanted` selects.
    pub(crate) fn extract<'a>(
        &'a mut self,
        is_wanted: impl Fn(&Effect) -> bool + 'a,
    ) -> impl Iterator<Item = Effect> + 'a {
        self.effects.extract_if(.., move |effect| is_wanted(effect))
    }

    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.effects.is_empty()
    }

    /// The number of effects.
    pub fn len(&self) -> usize {
        self.effects.len()
    }
}

impl Effect {
    #[inline]
    pub(crate) fn encoded(self) -> Self {
        match self {
            Effect::StorageInput(input) => Effect::Storage(input.encode()),
            effect => effect,
        }
    }

    /// The connection that this reads, writes or closes.
    pub(crate) fn conn(&self) -> Option<ConnId> {
        match *self {
            Effect::Send { conn, .. }
            | Effect::Truncate { conn }
            | Effect::Finish { conn }
            | Effect::Close { conn }
            | Effect::Pause { conn }
            | Effect::Resume { conn } => Some(conn),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_file_names_parse() {
        for file in [FileName::Identity, FileName::Segment(0), FileName::Segment(u64::MAX), FileName::Snapshot(0xAB)] {
            assert_eq!(FileName::parse(&file.to_string()), Some(file));
        }
        assert_eq!(FileName::Snapshot(0xAB).to_string(), "snapshot-00000000000000ab");
        for other in [
            "",
            "Node",
            "log",
            "log-",
            "log-1",
            "log-00000000000000AB",
            "log-+00000000000000a",
            "node-0000000000000001",
        ] {
            assert_eq!(FileName::parse(other), None, "{other}");
        }
    }

    #[test]
    fn files_sort_in_the_order_in_which_they_are_read() {
        let mut files = [FileName::Snapshot(1), FileName::Segment(2), FileName::Identity, FileName::Segment(1)];
        files.sort();
        assert_eq!(files, [FileName::Identity, FileName::Segment(1), FileName::Segment(2), FileName::Snapshot(1)]);
    }
}
