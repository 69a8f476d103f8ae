//! What a request adds to its response: warnings, the timing of a stream, and the translation into another protocol.
//!
//! Few requests have any, so they are kept beside the sessions. An entry ends with its response or its connection.

use std::collections::BTreeMap;

use crate::api::{StreamTiming, Warnings, grpc};
use crate::base::id::ConnId;

/// How a response is written for a client that does not speak the REST API.
#[derive(Clone, Debug)]
pub(crate) enum Translation {
    Grpc(grpc::Call),
    /// A connection of `json://` that was not admitted.
    JsonLines,
    /// With the name of the callback.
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
    /// The warnings of a parked request's earlier passes stay.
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

    /// Ends a connection's entry.
    #[inline]
    pub(super) fn remove(&mut self, conn: ConnId) -> Option<Entry> {
        if self.entries.is_empty() {
            return None;
        }
        self.entries.remove(&conn)
    }
}
