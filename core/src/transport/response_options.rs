//! Per-request options that change how the HTTP response is written: API warnings, the timing of a streaming response, and the
//! translation into another protocol, such as gRPC.
//!
//! Few requests have any, so they are kept in a map and not in every connection's state. An entry is removed when the response is sent
//! or the connection closes.

use std::collections::BTreeMap;

use bytes::BytesMut;

use crate::api::{StreamTiming, WARNING_HEADER, Warnings, grpc};
use crate::base::id::ConnId;

/// How a response is written for a client that does not speak the REST API.
#[derive(Clone, Debug)]
pub(crate) enum Translation {
    Grpc(grpc::Call),
    /// The error that refuses a `json://` connection is written as a JSON line.
    JsonLines,
    /// The body is wrapped in a call of the JSONP callback with this name.
    Jsonp(Box<str>),
}

#[derive(Debug, Default)]
pub(super) struct Entry {
    pub(super) warnings: Warnings,
    pub(super) translation: Option<Translation>,
    timing: StreamTiming,
}

#[derive(Debug, Default)]
pub(crate) struct ResponseOptions {
    entries: BTreeMap<ConnId, Entry>,
}

impl ResponseOptions {
    /// Adds warnings to the response. A request that had to wait is handled again, and keeps the warnings of its earlier passes.
    #[inline]
    pub(crate) fn set_warnings(&mut self, conn: ConnId, warnings: Warnings) {
        if !warnings.is_empty() {
            self.entries.entry(conn).or_default().warnings.merge(warnings);
        }
    }

    pub(crate) fn add_warning(&mut self, conn: ConnId, sentence: String) {
        self.entries.entry(conn).or_default().warnings.push(sentence);
    }

    pub(crate) fn take_warnings(&mut self, conn: ConnId) -> Warnings {
        self.entries.get_mut(&conn).map(|entry| std::mem::take(&mut entry.warnings)).unwrap_or_default()
    }

    /// Moves the warnings into the complete head of a 101 response, or of a streamed list.
    pub(crate) fn add_warnings_to_head(&mut self, conn: ConnId, head: &mut BytesMut) {
        for warning in self.remove(conn).iter().flat_map(|entry| entry.warnings.headers()) {
            head.truncate(head.len().saturating_sub("\r\n".len()));
            head.extend_from_slice(format!("{WARNING_HEADER}: {warning}\r\n\r\n").as_bytes());
        }
    }

    pub(crate) fn set_timing(&mut self, conn: ConnId, timing: StreamTiming) {
        if timing != StreamTiming::default() {
            self.entries.entry(conn).or_default().timing = timing;
        }
    }

    pub(crate) fn timing(&self, conn: ConnId) -> StreamTiming {
        self.entries.get(&conn).map(|entry| entry.timing).unwrap_or_default()
    }

    pub(crate) fn set_translation(&mut self, conn: ConnId, translation: Translation) {
        self.entries.entry(conn).or_default().translation = Some(translation);
    }

    pub(crate) fn translation(&self, conn: ConnId) -> Option<&Translation> {
        self.entries.get(&conn)?.translation.as_ref()
    }

    /// Removes and returns a connection's options.
    #[inline]
    pub(super) fn remove(&mut self, conn: ConnId) -> Option<Entry> {
        if self.entries.is_empty() {
            return None;
        }
        self.entries.remove(&conn)
    }
}
