//! Parses presence states from requests, and defines the related errors.

use http::StatusCode;
use serde_json::Value;
use serde_json::value::RawValue;

use super::json_message::str_field;
use super::options::{body_text, opt, tables};
use super::problem::{Problem, malformed, malformed_body};
use crate::base::error_code::ErrorCode;
use crate::client_memory::Exhausted;
use crate::model::presence_state::{STATE_BYTES_MAX, StateError, StateValue};

/// Checks the field `state`. `None` stands for `null` and for an absent field.
pub(crate) fn read_value(value: Option<&RawValue>) -> Result<StateValue, Problem> {
    let Some(text) = value.map(RawValue::get) else { return Ok(None) };
    if text.len() > STATE_BYTES_MAX {
        let detail = format!("The state is too large. The limit is {STATE_BYTES_MAX} bytes of JSON.");
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail).coded(ErrorCode::TooLarge));
    }
    // The text is passed on unchanged, so it must not break a strict parser. A response nests it four levels deep.
    serde_json::from_str::<Value>(&format!("[[[[{text}]]]]")).map_err(|_| {
        malformed("The field \"state\" has invalid Unicode, a number that is out of range, or too many levels.")
    })?;
    Ok(Some(text.into()))
}

/// Reads the channel and the state from the body of `PUT /connections/{client}/state`.
pub(crate) fn read_body(body: &[u8]) -> Result<(String, StateValue), Problem> {
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(malformed("The body must be a JSON object, such as {\"channel\":\"room:42\",\"state\":1}."));
    }
    let body = body_text(body).map_err(malformed_body)?;
    let given = tables::PRESENCE_STATE.read_body(&body, false).map_err(malformed_body)?;
    let channel = str_field(&given, &opt::CHANNEL)?.ok_or_else(|| malformed("The field \"channel\" is required."))?;
    Ok((channel.into_owned(), read_value(given.json(&opt::PRESENCE_STATE))?))
}

pub(crate) fn needs_jwt() -> Problem {
    Problem::unauthorized("Setting a state requires a user's JWT.").coded(ErrorCode::TokenMissing)
}

impl From<StateError> for Problem {
    fn from(error: StateError) -> Self {
        let conflict = |detail: &'static str, code| Problem::new(StatusCode::CONFLICT, detail).coded(code);
        match error {
            StateError::Denied(denied) => denied.into(),
            StateError::NotEnabled => conflict(
                "This channel has no presence state. Create it with \"presenceState\":true.",
                ErrorCode::NeedsPresence,
            ),
            StateError::NotSubscribed => conflict(
                "The connection does not receive this channel as a user. Subscribe first.",
                ErrorCode::NotSubscribed,
            ),
            StateError::MemoryExhausted => Exhausted.into(),
        }
    }
}
