//! Parses the commands that a work queue's worker sends on its WebSocket: `ack`, `nack`, `extend` and `release`.

use wrs_storage::protocol::Operation;

use crate::api::options::task::{AT, DELAY};
use crate::api::options::{Given, Opt, opt, tables};
use crate::api::queue::{LeaseText, read_extend, read_nack, read_pause, read_release};
use crate::api::{Warnings, task_results};
use crate::base::duration::{self, DurationError};
use crate::codec::members;
use crate::codec::message::Kind;

const NOT_A_COMMAND: &str = r#"expected {"ack":LEASE}, {"nack":LEASE}, {"extend":LEASE} or {"release":LEASE}; to add tasks, connect with pull=false"#;

/// The error is the reason with which the WebSocket is closed.
pub(super) fn parse(kind: Kind, payload: &[u8]) -> Result<Operation, &'static str> {
    let text = std::str::from_utf8(payload).ok().filter(|_| kind == Kind::Text).ok_or(NOT_A_COMMAND)?;
    let (mut given, mut has_unknown) = (Given::new(&tables::COMMAND), false);
    if given.add_message(text.trim_ascii_start(), &mut |_, _| has_unknown = true).is_err() || has_unknown {
        return Err(NOT_A_COMMAND);
    }
    if given.json(&opt::RELEASE).is_none() && given.json(&opt::PAUSE).is_some() {
        return Err("only a release can pause the queue");
    }
    if given.json(&opt::ACK).is_none()
        && given.json_or_null(&opt::RESULT).or(given.json(&opt::RESULT_OMITTED)).is_some()
    {
        return Err("only an ack can have a result");
    }
    // Returns the lease if the frame is this command, with none but its own options.
    let lease_of = |command: &Opt, options: &[Opt]| {
        let Some(lease) = given.json(command) else { return Ok(None) };
        let is_own = |name| name == command.name || options.iter().any(|option| option.name == name);
        let lease = members::string(lease).filter(|_| given.names().all(is_own)).ok_or(NOT_A_COMMAND)?;
        LeaseText::parse(&lease).map(Some).ok_or("invalid lease")
    };
    let operation = if let Some(lease) = lease_of(&opt::ACK, tables::ACK_OPTIONS)? {
        task_results::ack_of_options(lease, &given, &mut Warnings::default())
    } else if let Some(lease) = lease_of(&opt::NACK, tables::NACK_OPTIONS)? {
        read_nack(lease, &given)
    } else if let Some(lease) = lease_of(&opt::EXTEND, tables::EXTEND_OPTIONS)? {
        read_extend(lease, &given)
    } else {
        read_release(lease_of(&opt::RELEASE, tables::RELEASE_OPTIONS)?.ok_or(NOT_A_COMMAND)?, &given)
    };
    operation.map_err(|_| explain(&given))
}

/// Finds the invalid option. A close frame has no room for the error that HTTP would give.
#[cold]
fn explain(given: &Given) -> &'static str {
    let is_invalid = |option| given.get(option).number().is_err();
    let about_duration = |option, otherwise| match given.json(option).map(|json| duration::millis(json.get())) {
        Some(Err(DurationError::FractionOfDays)) => r#"a duration must be in whole days or in hours, such as "36h""#,
        Some(Err(DurationError::Decimals)) => "a duration may have at most nine decimals",
        Some(Err(DurationError::Notation)) => r#"a duration must have a notation like "1h30m" or "PT10M""#,
        _ => otherwise,
    };
    if is_invalid(&AT) || given.json(&AT).and(given.json(&DELAY)).is_some() {
        r#""at" must be an RFC 3339 time with an offset from 2000 on, such as "2027-01-31T12:00:00Z", and excludes "delay""#
    } else if is_invalid(&DELAY) {
        about_duration(&DELAY, r#""delay" must be a duration from 0 to "366d" with a unit, such as "600s" or "600ms""#)
    } else if is_invalid(&opt::LEASE_FOR) {
        let otherwise = r#""for" must be a duration from "1s" to "12h" with a unit, such as "600s" or "1500ms""#;
        about_duration(&opt::LEASE_FOR, otherwise)
    } else if given.json(&opt::PAUSE).is_some() {
        match read_pause(given) {
            Ok(_) => r#""pause" needs a "delay" or an "at""#,
            Err(_) => r#""pause" must be true, false or "group""#,
        }
    } else {
        NOT_A_COMMAND
    }
}
