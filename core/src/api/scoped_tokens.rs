//! The requests and responses of scoped tokens.

use bytes::BytesMut;
use http::StatusCode;
use serde::Serialize;

use super::create::check_content_type;
use super::options::{body_text, opt, tables};
use super::problem::Problem;
use super::response::put_json_text;
use super::{MILLIS_OR_CLIENTS_MAX, Response};
use crate::auth::tokens::{Permissions, ScopedToken, ScopedTokenId};
use crate::base::duration;
use crate::base::text::{self, is_same_name, shorten};
use crate::codec::http::Fields;

/// The requested settings of a scoped token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CreateScopedToken {
    /// The token's permissions.
    pub permissions: Permissions,
    /// The token's lifetime in milliseconds, at least 1. With `None` it lasts as long as the channel.
    pub ttl_ms: Option<u64>,
}

impl CreateScopedToken {
    /// Reads the body of `POST /channels/{id}/tokens`.
    pub(crate) fn parse(headers: &impl Fields, body: &[u8]) -> Result<Self, Problem> {
        check_content_type(headers)?;
        let body = body_text(body)?;
        let given = tables::NEW_TOKEN.read_body(&body, true)?;
        Ok(CreateScopedToken {
            permissions: rights(given.get(&opt::MAY).text()?.as_deref())?,
            ttl_ms: given.get(&opt::TTL).text()?.map_or(Ok(None), |text| parse_ttl(&text))?,
        })
    }
}

/// Reads `["receive"]`, `["send"]`, both, or one or more words without the brackets.
fn rights(given: Option<&str>) -> Result<Permissions, Problem> {
    let right = "it must list the token's permissions: [\"receive\"], [\"send\"], or both";
    let given = given.map(text::value).unwrap_or_default();
    let wrong = || Problem::bad_request(format!("The field \"may\" is {:?}; {right}.", shorten(given)));
    let words = match serde_json::from_str::<Vec<String>>(given) {
        Ok(words) => words,
        Err(_) if given.starts_with('[') => return Err(wrong()),
        Err(_) => given.split([',', ' ']).filter(|word| !word.is_empty()).map(str::to_owned).collect(),
    };
    let mut permissions = Permissions { receive: false, send: false };
    for word in &words {
        match text::value(word) {
            word if is_same_name(word, "receive") => permissions.receive = true,
            word if is_same_name(word, "send") => permissions.send = true,
            _ => return Err(wrong()),
        }
    }
    match (words.is_empty(), given) {
        (true, "") => Err(Problem::bad_request(format!("The field \"may\" is missing; {right}."))),
        (true, _) => Err(wrong()),
        (false, _) => Ok(permissions),
    }
}

/// Reads a time to live: a duration, or -1 for none.
fn parse_ttl(given: &str) -> Result<Option<u64>, Problem> {
    let given = text::value(given);
    if given.strip_prefix('-').and_then(text::whole) == Some(1) {
        return Ok(None);
    }
    duration::within(duration::millis(given), &(1..=MILLIS_OR_CLIENTS_MAX)).map(Some).map_err(|error| {
        let allowed = error.expected("a positive duration such as \"10m\", or -1 for no expiry");
        Problem::bad_request(format!("The field \"ttl\" is {:?}; it must be {allowed}.", shorten(given)))
    })
}

/// The token object. It never contains the secret.
#[derive(Serialize)]
struct TokenObject {
    id: String,
    may: Vec<&'static str>,
    /// The remaining lifetime in milliseconds, or -1 if the token lasts as long as the channel.
    countdown: i64,
}

impl TokenObject {
    fn of(scoped_token: &ScopedToken, millis: u64) -> TokenObject {
        let left = scoped_token.until.map(|until| i64::try_from(until.saturating_sub(millis)).unwrap_or(i64::MAX));
        TokenObject {
            id: scoped_token.id.to_string(),
            may: scoped_token.permissions.words(),
            countdown: left.unwrap_or(-1),
        }
    }
}

impl Response {
    /// 201 for a new token. No other response contains its secret. `millis` is the current time since 1970.
    pub(crate) fn token_created(scoped_token: &ScopedToken, token: &str, location: String, millis: u64) -> Response {
        let mut quoted = BytesMut::new();
        put_json_text(&mut quoted, token);
        let quoted = String::from_utf8_lossy(&quoted);
        let data = serde_json::to_string(&TokenObject::of(scoped_token, millis)).unwrap_or_default();
        let body = format!(r#"{{"message":"Success: the token was created.","token":{quoted},"data":{data}}}"#);
        let mut response = Response::json(StatusCode::CREATED, BytesMut::from(body.as_bytes()));
        response.fields.push(("Location", location.into()));
        response
    }

    /// 200 with the scoped tokens of a channel.
    pub(crate) fn scoped_tokens<'p>(tokens: impl Iterator<Item = &'p ScopedToken>, millis: u64) -> Response {
        let shown: Vec<TokenObject> = tokens
            .filter(|scoped_token| !scoped_token.has_expired(millis))
            .map(|scoped_token| TokenObject::of(scoped_token, millis))
            .collect();
        Response::data("Success: the channel's scoped tokens.", &shown)
    }
}

impl Problem {
    /// 401 for a request whose token was revoked or expired while it waited.
    pub(crate) fn token_ended() -> Self {
        Problem::unauthorized("The token was revoked or has expired. Request a new token.")
    }

    /// 404 for a scoped token that does not exist.
    pub(crate) fn no_token(id: ScopedTokenId) -> Problem {
        Problem::new(StatusCode::NOT_FOUND, format!("Token {id} was not found on this channel."))
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;

    fn read(body: &str) -> Result<(bool, bool, Option<u64>), String> {
        let read = CreateScopedToken::parse(&HeaderMap::new(), body.as_bytes());
        read.map(|scoped_token| (scoped_token.permissions.receive, scoped_token.permissions.send, scoped_token.ttl_ms))
            .map_err(|problem| {
                assert_eq!(problem.status.as_u16(), 400);
                problem.detail.into_owned()
            })
    }

    #[test]
    fn permissions_are_read_from_the_body() {
        for (body, wanted) in [
            (r#"{"may":["receive"]}"#, (true, false, None)),
            (r#"{"may":["send"],"ttl":"10m"}"#, (false, true, Some(600_000))),
            (r#"{"May":["send", "Receive"],"ttl":"5s"}"#, (true, true, Some(5_000))),
            (r#"{"may":"receive","ttl":-1}"#, (true, false, None)),
            ("may=send,receive&ttl=1h", (true, true, Some(3_600_000))),
        ] {
            assert_eq!(read(body), Ok(wanted), "{body}");
        }
    }

    #[test]
    fn an_invalid_field_is_named_with_its_value() {
        for (body, named) in [
            ("{}", "\"may\" is missing"),
            (r#"{"may":[]}"#, "\"may\" is \"[]\""),
            (r#"{"may":["read"]}"#, "read"),
            (r#"{"may":[5]}"#, "\"may\" is"),
            (r#"{"may":["send"],"ttl":0}"#, "\"ttl\" is \"0\""),
            (r#"{"may":["send"],"ttl":"soon"}"#, "\"ttl\" is \"soon\""),
            (r#"{"may":["send"],"ttl":-5}"#, "\"ttl\" is \"-5\""),
        ] {
            let detail = read(body).unwrap_err();
            assert!(detail.contains(named), "{body}: {detail}");
        }
    }
}
