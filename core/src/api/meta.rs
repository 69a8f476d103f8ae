//! The user and the event name that a request gives.

use serde_json::value::RawValue;

use super::problem::Problem;
use crate::base::error_code::ErrorCode;
use crate::base::text;
use crate::codec::http::{FieldBlock, Query};
use crate::codec::members;
use crate::codec::meta::{MessageMeta, USER_BYTES_MAX, is_valid_name, is_valid_user, name_rule};

/// No error of this module quotes its input.
fn malformed(detail: impl Into<String>) -> Problem {
    Problem::bad_request(detail.into()).coded(ErrorCode::Malformed).public()
}

/// Checks an event name.
pub(crate) fn check_name(name: &str) -> Result<(), Problem> {
    if is_valid_name(name) {
        return Ok(());
    }
    Err(malformed(format!("The event name must have {}.", name_rule())))
}

/// Checks a user id.
pub(super) fn check_user(user: &str) -> Result<(), Problem> {
    if is_valid_user(user) {
        return Ok(());
    }
    Err(malformed(format!("The user must have 1 to {USER_BYTES_MAX} bytes and no control characters.")))
}

/// Reads the JSON field `user`. As in a JWT, it is a string or an integer. The text of any other value would match no user.
pub(super) fn user_field(value: &RawValue) -> Result<Option<String>, Problem> {
    match value.get() {
        number if number.parse::<i128>().is_ok() => Ok(Some(number.to_owned())),
        json => serde_json::from_str(json)
            .map_err(|_| malformed("The field \"user\" must be one user, as a string of valid Unicode or an integer.")),
    }
}

/// Checks the `user` of a query or a form. Ids such as email addresses contain `+`, which some clients forget to encode.
pub(super) fn check_user_parameter(query: Query<'_>) -> Result<(), Problem> {
    let mut given = query.raw().split('&').filter(|pair| Query::new(pair).first("user").is_some());
    match (given.next(), given.next()) {
        (Some(_), Some(_)) => Err(malformed("The \"user\" appears more than once. Send one request for each user.")),
        (Some(pair), _) if pair.contains('+') => {
            Err(malformed("A + in \"user\" is ambiguous. Write %2B for a plus sign, or %20 for a space."))
        }
        (Some(pair), _) if percent_encoding::percent_decode_str(pair).decode_utf8().is_err() => {
            Err(malformed("The \"user\" must be percent-encoded UTF-8."))
        }
        _ => Ok(()),
    }
}

/// Checks the `user` of a JSON object or a form, whose notation [`members::read`] does not report.
pub(super) fn check_user_in_body(body: &[u8]) -> Result<(), Problem> {
    let body = text::decode(body).unwrap_or_default();
    match members::raw(text::trim(&body), ["user"]) {
        Ok([user]) => user.map(user_field).transpose().map(drop),
        Err(_) => check_user_parameter(Query::new(text::trim(&body))),
    }
}

/// Reads `WRS-User` and `WRS-Name`. The caller must check that the request may set the user.
pub(crate) fn requested_meta(headers: &FieldBlock) -> Result<MessageMeta, Problem> {
    let read = |name: &str, check: fn(&str) -> Result<(), Problem>| match headers.meta_values(name)[..] {
        [] => Ok(None),
        [value] => {
            let text = std::str::from_utf8(value).map_err(|_| malformed(format!("The {name} header is not UTF-8.")))?;
            check(text).map(|()| Some(text.into()))
        }
        _ => Err(malformed(format!("The {name} header appears more than once."))),
    };
    Ok(MessageMeta { user: read("WRS-User", check_user)?, name: read("WRS-Name", check_name)? })
}
