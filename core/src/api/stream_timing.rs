//! The parameters `heartbeat` and `retry` of a streaming response.

use std::num::NonZeroU8;

use super::options::opt;
use super::problem::Problem;
use crate::codec::http::Query;

/// The timing that a subscriber has chosen. `None` leaves a value to the server.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct StreamTiming {
    /// The interval between heartbeats, rounded down.
    pub(crate) heartbeat_seconds: Option<NonZeroU8>,
    /// The reconnection delay of an event stream.
    pub(crate) retry_millis: Option<u64>,
}

impl StreamTiming {
    pub(crate) fn read(query: Query<'_>) -> Result<Self, Problem> {
        let heartbeat = opt::HEARTBEAT.in_query(query).duration()?;
        Ok(StreamTiming {
            heartbeat_seconds: heartbeat.and_then(|interval| NonZeroU8::new(interval.as_secs().try_into().ok()?)),
            retry_millis: opt::RETRY.in_query(query).number()?,
        })
    }
}
