//! The layouts of a nack.

use serde::de::SeqAccess;
use serde::{Serialize, Serializer};

use super::{Layout, next};
use crate::protocol::{Failure, Nack, Wait};

/// Returns the oldest layout that holds every field that is set.
pub(super) fn layout(nack: &Nack) -> Layout {
    // The pattern names every field, so that a new one does not compile until it has a layout.
    let Nack { lease: _, wait, is_dead, error, failure, quota } = nack;
    match wait {
        Some(Wait::Until(_)) if !is_dead => Layout::NackUntil,
        _ if quota.is_some() => Layout::NackWithQuota,
        _ if failure.is_some() => Layout::NackWithFailure,
        _ if error.is_some() => Layout::NackWithError,
        _ => Layout::Nack,
    }
}

pub(super) fn encode<S: Serializer>(nack: &Nack, out: S) -> Result<S::Ok, S::Error> {
    let (layout, Nack { lease, wait, is_dead, error, failure, quota }) = (layout(nack), nack);
    let start = (layout, lease, wait.and_then(Wait::delay_ms), is_dead);
    let report = (error, failure.as_ref().unwrap_or(const { &Failure { time: None, stack: None } }));
    match (layout, wait, error, quota) {
        (Layout::NackUntil, Some(Wait::Until(at)), ..) => (layout, lease, at, report, quota).serialize(out),
        (Layout::NackWithQuota, .., Some(quota)) => (start, report, quota).serialize(out),
        (Layout::NackWithFailure, ..) => (start, report).serialize(out),
        (Layout::NackWithError, _, Some(error), _) => (start, error).serialize(out),
        _ => start.serialize(out),
    }
}

pub(super) fn decode<'de, A: SeqAccess<'de>>(layout: Layout, input: &mut A) -> Result<Nack, A::Error> {
    let mut nack = Nack::new(next(input)?);
    if layout == Layout::NackUntil {
        nack.wait = Some(Wait::Until(next(input)?));
    } else {
        (nack.wait, nack.is_dead) = (next::<Option<u64>, _>(input)?.map(Wait::For), next(input)?);
    }
    match layout {
        Layout::Nack => {}
        Layout::NackWithError => nack.error = Some(next(input)?),
        _ => (nack.error, nack.failure) = (next(input)?, Some(next(input)?)),
    }
    match layout {
        Layout::NackWithQuota => nack.quota = Some(next(input)?),
        Layout::NackUntil => nack.quota = next(input)?,
        _ => {}
    }
    Ok(nack)
}
