//! The results that workers send with their acks.
//!
//! A result that cannot be stored does not fail its ack, because the task would then run again. Its record says that it was omitted.

use std::collections::BTreeMap;

use serde_json::Value;
use serde_json::value::RawValue;
use wrs_storage::protocol::{Lease, Operation, TaskResult};

use super::options::{Given, body_text, opt, tables};
use super::problem::Problem;
use super::warnings::Warnings;
use crate::base::text::shorten;

const RESULT_BYTES_MAX: usize = 16 << 10;
const OMITTED: &str = "A result was not stored, because it is not valid JSON of at most 16 KiB and 120 levels.";
pub(crate) const NOT_KEPT: &str = "A result was not stored, because the queue has no \"keep\".";

/// Returns the result verbatim if it can be stored.
fn checked(value: &RawValue) -> TaskResult {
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
fn ack(lease: Lease, result: Option<TaskResult>, is_omitted: bool) -> Operation {
    Operation::Ack(lease, result.or(is_omitted.then_some(TaskResult::Omitted)))
}

/// Reads the body of a single ack. It need not be JSON, because some HTTP clients cannot send an empty POST.
pub(super) fn read_ack(lease: Lease, body: &[u8], warnings: &mut Warnings) -> Result<Operation, Problem> {
    if body.is_empty() {
        return Ok(Operation::Ack(lease, None));
    }
    let decoded = body_text(body);
    let Some(given) = decoded.as_ref().ok().and_then(|text| tables::ACK.read_body(text, false).ok()) else {
        let is_omitted = memchr::memmem::find(body, b"result").is_some();
        if is_omitted {
            warnings.push(OMITTED.to_owned());
        }
        return Ok(ack(lease, None, is_omitted));
    };
    ack_of_options(lease, &given, warnings)
}

/// Reads the options of an ack on any transport.
pub(crate) fn ack_of_options(lease: Lease, given: &Given, warnings: &mut Warnings) -> Result<Operation, Problem> {
    let result = given.json_or_null(&opt::RESULT).map(|value| checked_with_warning(value, warnings));
    Ok(ack(lease, result, given.get(&opt::RESULT_OMITTED).is_on()?))
}

/// Reads the fields `results` and `resultsOmitted` of a request for tasks. Returns nothing, or an entry for each valid lease in `acks`.
/// An error is a sentence for the client.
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
