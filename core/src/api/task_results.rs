//! The results that workers send with their acks.
//!
//! A result that cannot be stored does not fail its ack, because the task would then run again. Its record says that it was omitted.
//! Errors are sentences for the client.

use std::collections::BTreeMap;

use serde_json::Value;
use serde_json::value::RawValue;
use wrs_storage::protocol::{Lease, Operation, TaskResult};

use super::warnings::Warnings;
use crate::base::text::{self, shorten};
use crate::codec::members;

const RESULT_BYTES_MAX: usize = 16 << 10;
const OMITTED: &str = "A result was not stored, because it is not valid JSON of at most 16 KiB and 120 levels.";
pub(crate) const NOT_KEPT: &str = "A result was not stored, because the queue has no \"keep\".";

/// Returns the result verbatim if it can be stored.
pub(crate) fn checked(value: &RawValue) -> TaskResult {
    let json = value.get();
    // Strict parsers refuse huge numbers, lone surrogates and 128 levels. One such result would make a whole list unreadable for them.
    // The brackets leave room for the levels of that list.
    let is_portable = || serde_json::from_str::<Value>(&["[[[[[[[", json, "]]]]]]]"].concat()).is_ok();
    if json.len() <= RESULT_BYTES_MAX && is_portable() {
        TaskResult::Json(json.to_owned())
    } else {
        TaskResult::Omitted
    }
}

fn checked_with_warning(value: &RawValue, warnings: &mut Warnings) -> TaskResult {
    let result = checked(value);
    if result == TaskResult::Omitted {
        warnings.push(OMITTED.to_owned());
    }
    result
}

/// An ack with the fields `result` and `resultOmitted`. The first takes precedence.
pub(crate) fn ack(lease: Lease, result: Option<TaskResult>, is_omitted: bool) -> Operation {
    match result.or(is_omitted.then_some(TaskResult::Omitted)) {
        Some(result) => Operation::AckWithResult(lease, result),
        None => Operation::Ack(lease),
    }
}

/// Reads the body of a single ack. It need not be JSON, because some HTTP clients cannot send an empty POST.
pub(super) fn read_ack(lease: Lease, body: &[u8], warnings: &mut Warnings) -> Result<Operation, String> {
    if body.is_empty() {
        return Ok(Operation::Ack(lease));
    }
    let decoded = text::decode(body).unwrap_or_default();
    let Ok([result, omitted]) = members::raw(text::trim(&decoded), ["result", "resultOmitted"]) else {
        let is_omitted = memchr::memmem::find(body, b"result").is_some();
        if is_omitted {
            warnings.push(OMITTED.to_owned());
        }
        return Ok(ack(lease, None, is_omitted));
    };
    let is_omitted = match omitted.map(RawValue::get) {
        None | Some("null") => false,
        Some(given) => text::switch(text::value(given)).ok_or("The field \"resultOmitted\" must be true or false.")?,
    };
    Ok(ack(lease, result.map(|value| checked_with_warning(value, warnings)), is_omitted))
}

/// Reads the fields `results` and `resultsOmitted` of a request for tasks. Returns nothing, or an entry for each valid lease in `acks`.
pub(super) fn read_many(
    acks: &[Option<Lease>],
    results: Option<&str>,
    omitted: Option<&str>,
    parse_lease: fn(&str) -> Option<Lease>,
    warnings: &mut Warnings,
) -> Result<Vec<Option<TaskResult>>, String> {
    let results: Option<BTreeMap<String, &RawValue>> = results
        .map(serde_json::from_str)
        .transpose()
        .map_err(|_| "The field \"results\" must be an object whose keys are leases.")?;
    let omitted: Option<Vec<String>> = omitted
        .map(serde_json::from_str)
        .transpose()
        .map_err(|_| "The field \"resultsOmitted\" must be a list of leases.")?;
    if results.as_ref().is_none_or(BTreeMap::is_empty) && omitted.as_ref().is_none_or(Vec::is_empty) {
        return Ok(Vec::new());
    }
    let omitted = omitted.into_iter().flatten().map(|lease| (lease, TaskResult::Omitted));
    let results = results.into_iter().flatten().map(|(lease, value)| (lease, checked_with_warning(value, warnings)));
    // An invalid lease in `acks` fails alone, whether or not it has a result.
    let mut by_lease: BTreeMap<_, _> = acks.iter().map(|lease| (*lease, None)).collect();
    for (lease, result) in omitted.chain(results) {
        let not_acked = || format!("The lease {:?} has a result, but is not in \"acks\".", shorten(&lease));
        *by_lease.get_mut(&parse_lease(&lease)).ok_or_else(not_acked)? = Some(result);
    }
    Ok(acks.iter().filter(|lease| lease.is_some()).map(|lease| by_lease.remove(lease).flatten()).collect())
}
