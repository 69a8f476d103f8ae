//! Finds the unknown fields in a client's JSON operation on a multiplexed connection, and turns them into warnings or an error.

use std::fmt::Write as _;

use crate::api::mistake;
use crate::api::problem::Problem;
use crate::api::request_warnings::{OPERATION_FIELDS, OTHER_OPERATION, SUBSCRIBE_OPERATION};
use crate::base::text::shorten;
use crate::codec::members;

/// The most warnings on one connection. Otherwise a client that repeats its mistake would get a warning for every frame.
pub(super) const WARNINGS_MAX: u8 = 8;

/// The most unknown fields of a frame that are compared with the known ones.
const EXAMINED_MAX: usize = 32;

/// Returns the JSON object without its unknown fields, and either a warning for each of them or the error for a recognized mistake. Returns
/// `None` if all fields are known.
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
