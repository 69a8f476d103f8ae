//! Parses the commands that a work queue's worker sends on its WebSocket: `ack`, `nack`, `extend` and `release`.

use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use wrs_storage::protocol::Operation;

use crate::api::duration_field::LEASE_FOR;
use crate::api::queue::{LeaseText, nack, release};
use crate::api::{task_results, wait};
use crate::codec::message::Kind;

const NOT_A_COMMAND: &str = r#"expected {"ack":LEASE}, {"nack":LEASE}, {"extend":LEASE} or {"release":LEASE}; to add tasks, connect with pull=false"#;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields<'a> {
    ack: Option<&'a str>,
    nack: Option<&'a str>,
    extend: Option<&'a str>,
    release: Option<&'a str>,
    error: Option<String>,
    stack: Option<String>,
    #[serde(borrow)]
    delay: Option<&'a RawValue>,
    at: Option<&'a RawValue>,
    pause: Option<bool>,
    dead: Option<bool>,
    #[serde(rename = "for")]
    lease_for: Option<&'a RawValue>,
    #[serde(default, deserialize_with = "including_null")]
    result: Option<&'a RawValue>,
    #[serde(rename = "resultOmitted")]
    result_omitted: Option<bool>,
}

fn including_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<&'de RawValue>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

/// The error is the reason with which the WebSocket is closed.
pub(super) fn parse(kind: Kind, payload: &[u8]) -> Result<Operation, &'static str> {
    // Serde would also read a struct from an array.
    if kind != Kind::Text || !payload.trim_ascii_start().starts_with(b"{") {
        return Err(NOT_A_COMMAND);
    }
    let lease = |text| LeaseText::parse(text).ok_or("invalid lease");
    let fields: Fields = serde_json::from_slice(payload).map_err(|_| NOT_A_COMMAND)?;
    let wait =
        wait::in_fields(fields.delay.map(RawValue::get), fields.at.map(RawValue::get)).map_err(|_| match fields.at {
            Some(_) => {
                r#""at" must be an RFC 3339 time with an offset, such as "2027-01-31T12:00:00Z", and excludes "delay""#
            }
            None => r#""delay" must be a duration from 0 to "366d" with a unit, such as "600s" or "600ms""#,
        });
    if fields.release.is_none() && fields.pause.is_some() {
        return Err("only a release can pause the queue");
    }
    if [fields.ack, fields.nack, fields.extend, fields.release].iter().flatten().count() > 1 {
        return Err(NOT_A_COMMAND);
    }
    if fields.ack.is_none() && (fields.result.is_some() || fields.result_omitted.is_some()) {
        return Err("only an ack can have a result");
    }
    match fields {
        Fields {
            ack: Some(text),
            delay: None,
            at: None,
            dead: None,
            error: None,
            stack: None,
            lease_for: None,
            ..
        } => Ok(task_results::ack(
            lease(text)?,
            fields.result.map(task_results::checked),
            fields.result_omitted == Some(true),
        )),
        Fields { nack: Some(text), dead, error, stack, lease_for: None, .. } => {
            Ok(nack(lease(text)?, wait?, dead.unwrap_or(false), error, stack))
        }
        Fields { release: Some(text), pause, dead: None, error: None, stack: None, lease_for: None, .. } => {
            release(lease(text)?, wait?, pause == Some(true)).ok_or(r#""pause" needs a "delay" or an "at""#)
        }
        Fields {
            extend: Some(text), delay: None, at: None, dead: None, error: None, stack: None, lease_for, ..
        } => {
            let lease_ms = LEASE_FOR.in_field(lease_for.map(RawValue::get)).map_err(
                |_| r#""for" must be a duration from "1s" to "12h" with a unit, such as "600s" or "1500ms""#,
            )?;
            Ok(Operation::Extend { lease: lease(text)?, lease_ms })
        }
        _ => Err(NOT_A_COMMAND),
    }
}
