//! Whether a webhook request, a feed's record or the report of a dead letter may arrive twice.

use std::fmt::Debug;

use serde_json::Value;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Duplicates {
    /// One node owns every channel from its start, and nothing fails in these tests.
    Forbidden,
    /// The nodes of a cluster start one after another. Each start can give a channel a new owner, which repeats what was in flight.
    Allowed,
}

impl Duplicates {
    /// The rule for a recorded store or a cluster's view, which both list their `nodes`.
    pub(crate) fn of(cluster: &Value) -> Self {
        if cluster["nodes"].as_array().unwrap().len() > 1 { Duplicates::Allowed } else { Duplicates::Forbidden }
    }

    /// Fails the test unless duplicates are allowed.
    #[track_caller]
    pub(crate) fn found(self, duplicate: &impl Debug) {
        assert!(self == Duplicates::Allowed, "a single node has repeated {duplicate:?}");
    }
}
