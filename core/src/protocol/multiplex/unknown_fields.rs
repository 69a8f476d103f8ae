//! Finds the fields of an operation that the server does not know.

use std::fmt::Write as _;

use crate::api::mistake;
use crate::api::problem::Problem;
use crate::api::request_warnings::{OPERATION_FIELDS, OTHER_OPERATION, SUBSCRIBE_OPERATION};
use crate::base::text::shorten;
use crate::codec::members;

/// The most warnings on one connection. A client that repeats its mistake in every frame does not get twice the frames.
pub(super) const WARNINGS_MAX: u8 = 8;

/// The most unknown fields of a frame that are compared with the known ones.
const EXAMINED_MAX: usize = 32;

/// Returns a valid JSON object with only its known fields. With it come warnings about the others, or the error for a recognized
/// mistake. `None` if there are no others.
pub(super) fn remove(object: &str) -> Option<(String, Result<Vec<String>, Problem>)> {
    let (mut fields, mut unknown, mut schema) = (String::new(), Vec::new(), &OTHER_OPERATION);
    members::for_each(object, |name, value| {
        if OPERATION_FIELDS.contains(&name) {
            let comma = if fields.is_empty() { "" } else { "," };
            _ = write!(fields, "{comma}\"{name}\":{value}");
        } else if unknown.len() < EXAMINED_MAX {
            unknown.push((shorten(name), value == "null"));
        }
        if (name, value) == ("op", "\"subscribe\"") {
            schema = &SUBSCRIBE_OPERATION;
        }
    });
    let check = |(name, is_null): &(String, bool)| match schema.advice(name) {
        Some(advice) if !is_null => Err(mistake("field", name, &advice)),
        _ => Ok(format!("The field {name:?} is unknown and was ignored.")),
    };
    (!unknown.is_empty()).then(|| (format!("{{{fields}}}"), unknown.iter().map(check).collect()))
}
