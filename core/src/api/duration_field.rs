//! The durations in the requests about work queues.

use std::ops::RangeInclusive;

use super::parameters::{either, invalid, invalid_field};
use super::problem::Problem;
use crate::base::duration::{self, DurationError};
use crate::base::text;
use crate::codec::http::Query;
use crate::model::settings::LEASE_MS;

/// A duration that clients give as a query parameter or as a JSON field.
pub(crate) struct DurationField {
    name: &'static str,
    parse: fn(&str) -> Result<u64, DurationError>,
    millis: RangeInclusive<u64>,
    allowed: &'static str,
}

/// The longest delay or pause.
pub(crate) const DELAY_MS_MAX: u64 = 366 * 86_400_000;
/// How long a pause lasts.
pub(super) const PAUSE_FOR: DurationField = DurationField {
    name: "for",
    parse: duration::millis,
    millis: 1..=DELAY_MS_MAX,
    allowed: "a duration from \"1ms\" to \"366d\"",
};
/// How long a task waits before it is ready.
pub(crate) const DELAY: DurationField = DurationField {
    name: "delay",
    parse: duration::millis,
    millis: 0..=DELAY_MS_MAX,
    allowed: "a duration from 0 to \"366d\"",
};
/// How long a lease lasts.
pub(crate) const LEASE_FOR: DurationField = DurationField {
    name: "for",
    parse: duration::millis,
    millis: LEASE_MS,
    allowed: "a duration from \"1s\" to \"12h\"",
};
pub(super) const WAIT: DurationField = DurationField {
    name: "wait",
    parse: duration::wait_millis,
    millis: 0..=60_000,
    allowed: "a duration from 0 to \"60s\"",
};

impl DurationField {
    /// Returns the duration in milliseconds.
    pub(crate) fn parse(&self, text: &str) -> Result<u64, DurationError> {
        duration::within((self.parse)(text), &self.millis)
    }

    /// Reads the query parameter. An empty one counts as missing.
    pub(crate) fn in_query(&self, query: Query<'_>) -> Result<Option<u64>, Problem> {
        let given = query.first(self.name).unwrap_or_default();
        let Some(given) = Some(text::value(&given)).filter(|given| !given.is_empty()) else { return Ok(None) };
        self.parse(given).map(Some).map_err(|error| invalid(self.name, given, &error.expected(self.allowed)))
    }

    /// Reads the value of the field.
    pub(crate) fn in_field(&self, value: Option<&str>) -> Result<Option<u64>, Problem> {
        let millis = value.map(|value| self.parse(value)).transpose();
        millis.map_err(|error| invalid_field(self.name, &error.expected(self.allowed)))
    }

    pub(super) fn in_request(&self, query: Query<'_>, field: Option<String>) -> Result<Option<u64>, Problem> {
        either(self.name, self.in_query(query)?, self.in_field(field.as_deref())?)
    }
}
