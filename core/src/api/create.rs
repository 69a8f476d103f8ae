//! Parses the settings of a new channel from a JSON body, a form or a query.
//!
//! Unknown fields are left to `options`, and a field that is `null` or empty counts as missing. An error names the field, its value
//! and the allowed values.

use super::feed::needs_name;
use super::options::{Given, body_text, opt, tables};
use super::problem::Problem;
use crate::base::text::shorten;
use crate::codec::http::{FieldName, Fields, Query};
use crate::codec::members::BodyFault;
use crate::model::channel::Channel;
use crate::model::settings::{self, Context, PartialSettings};

/// The maximum timeout in milliseconds, and the maximum client limit. It is the largest integer that JSON carries exactly.
pub(crate) const MILLIS_OR_CLIENTS_MAX: u64 = settings::NUMBER_MAX;

pub(crate) fn is_form(headers: &impl Fields) -> Result<bool, Problem> {
    check_content_type(headers)?;
    Ok(headers.all(FieldName::ContentType).any(|value| media_type(value).eq_ignore_ascii_case(FORM)))
}

/// Parses the settings of a channel without a name.
fn unnamed_settings(given: &Given, send_buffer_max: usize) -> Result<Channel, Problem> {
    if given.get(&tables::FEED).text()?.is_some() {
        return Err(needs_name());
    }
    let (names, texts) = given.texts();
    let parsed = PartialSettings::parse_new(&names, &texts, Context::new(send_buffer_max, None), None);
    parsed.map(|(_, channel)| channel).map_err(Problem::bad_request)
}

/// Reads the body of `POST /channels`.
pub(crate) fn post_settings(headers: &impl Fields, body: &[u8], send_buffer_max: usize) -> Result<Channel, Problem> {
    let (is_form, body) = (is_form(headers)?, body_text(body)?);
    unnamed_settings(&tables::NEW_CHANNEL.read_body(&body, is_form)?, send_buffer_max)
}

/// Reads the parameters of `GET /channels/create`.
pub(crate) fn query_settings(query: Query<'_>, send_buffer_max: usize) -> Result<Channel, Problem> {
    let given = tables::NEW_CHANNEL_BY_GET.read_query(query);
    given.repeated.map_or_else(|| unnamed_settings(&given, send_buffer_max), |name| Err(BodyFault::Twice(name).into()))
}

/// Reads the body of `PUT /channels/{name}`. Returns the given settings, their channel in `namespace`, and the text of the field `feed`.
pub(crate) fn put_settings(
    headers: &impl Fields,
    body: &[u8],
    context: Context<'_>,
    namespace: Option<&PartialSettings>,
) -> Result<(PartialSettings, Channel, Option<String>), Problem> {
    let (is_form, body) = (is_form(headers)?, body_text(body)?);
    let given = tables::NAMED_CHANNEL.read_body(&body, is_form)?;
    let ((names, texts), feed) = (given.texts(), given.get(&tables::FEED).string()?);
    if feed.is_some() {
        // A feed stores its events, so its timeout needs a unit.
        PartialSettings::parse(&names, &texts, context).map_err(Problem::bad_request)?;
    }
    let parsed = PartialSettings::parse_new(&names, &texts, context, namespace);
    parsed.map(|(given, channel)| (given, channel, feed)).map_err(Problem::bad_request)
}

/// The body of `PATCH /channels/{id}`.
#[derive(Debug)]
pub(crate) struct Patch {
    pub(crate) given: PartialSettings,
    pub(crate) feed: Option<String>,
    /// Whether omitted settings come from the namespace.
    pub(crate) inherits: bool,
    /// Whether the channel is replaced if it cannot be changed.
    pub(crate) recreates: bool,
}

pub(crate) fn patch_settings(headers: &impl Fields, body: &[u8], context: Context<'_>) -> Result<Patch, Problem> {
    let (is_form, body) = (is_form(headers)?, body_text(body)?);
    let given = tables::CHANNEL_UPDATE.read_body(&body, is_form)?;
    let ((names, texts), feed) = (given.texts(), given.get(&tables::FEED).string()?);
    let (inherits, recreates) = (given.get(&opt::INHERIT).is_on()?, given.get(&opt::RECREATE).is_on()?);
    if recreates && !inherits {
        return Err(Problem::bad_request("The field \"recreate\" needs \"inherit\":true."));
    }
    let given = PartialSettings::parse(&names, &texts, context).map_err(Problem::bad_request)?;
    Ok(Patch { given, feed, inherits, recreates })
}

/// The content type of HTML forms, and curl's default for any body.
const FORM: &[u8] = b"application/x-www-form-urlencoded";

/// A media type in lower case, without its parameters.
fn essence(content_type: &[u8]) -> Vec<u8> {
    media_type(content_type).to_ascii_lowercase()
}

/// A media type as it was sent, without its parameters.
pub(super) fn media_type(content_type: &[u8]) -> &[u8] {
    content_type.split(|&b| b == b';').next().unwrap_or_default().trim_ascii()
}

/// Returns 415 for a body that is declared as something other than JSON. A missing type is accepted, and so are the defaults
/// of browsers (`text/plain`) and of curl.
pub(crate) fn check_content_type(headers: &impl Fields) -> Result<(), Problem> {
    for value in headers.all(FieldName::ContentType) {
        let essence = essence(value);
        let json = essence.ends_with(b"/json") || essence.ends_with(b"+json");
        if !(json || essence.is_empty() || essence == b"text/plain" || essence == FORM) {
            let given = shorten(&String::from_utf8_lossy(&essence));
            let detail = format!("The Content-Type {given:?} is not supported. Send JSON as application/json.");
            return Err(Problem::new(http::StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use http::header::CONTENT_TYPE;

    use super::*;
    use crate::model::channel::Retention;
    use crate::model::pattern::Pattern;
    use proptest::prelude::*;

    /// The settings that these tests compare.
    #[derive(Clone, Copy, PartialEq, Debug)]
    struct CreateChannel {
        pattern: Pattern,
        client_limit: Option<u64>,
        timeout_ms: Option<u64>,
        history: Option<Retention>,
    }

    fn summary(channel: Channel) -> CreateChannel {
        let (client_limit, timeout_ms) = (channel.client_limit, channel.timeout_ms);
        CreateChannel { pattern: channel.pattern, client_limit, timeout_ms, history: channel.history }
    }

    fn post(headers: &HeaderMap, body: &[u8]) -> Result<CreateChannel, Problem> {
        post_settings(headers, body, usize::MAX).map(summary)
    }

    fn body(text: &str) -> Result<CreateChannel, String> {
        post(&HeaderMap::new(), text.as_bytes()).map_err(|problem| {
            assert_eq!(problem.status.as_u16(), 400);
            problem.detail.into_owned()
        })
    }

    fn query(text: &str) -> Result<CreateChannel, String> {
        query_settings(Query::new(text), usize::MAX).map(summary).map_err(|problem| problem.detail.into_owned())
    }

    const ECHO: CreateChannel = CreateChannel {
        pattern: Pattern::Echo,
        client_limit: None,
        timeout_ms: Some(settings::TIMEOUT_MS_DEFAULT),
        history: None,
    };

    #[test]
    fn settings_are_read_from_the_body() {
        let most = MILLIS_OR_CLIENTS_MAX;
        for (text, wanted) in [
            (r#"{"pattern":"echo"}"#.to_owned(), ECHO),
            (r#" {"pattern" : "\u0065cho" , "x":[{"pattern":1}], "y":1e999} "#.to_owned(), ECHO),
            (r#"{"p\u0061ttern":"echo","clientLimit":null,"timeout":null}"#.to_owned(), ECHO),
            (r#"{"pattern":"echo","auth":5,"client":"x"}"#.to_owned(), ECHO),
            ("\u{feff}{\"Pattern\":\"ECHO\"}\r\n".to_owned(), ECHO),
            (
                r#"{"pattern":"PubSub","client_limit":"3","timeout":"1h"}"#.to_owned(),
                CreateChannel {
                    pattern: Pattern::PubSub,
                    client_limit: Some(3),
                    timeout_ms: Some(3_600_000),
                    history: None,
                },
            ),
            (
                r#"{"pattern":"echo","clientlimit":3.0,"timeout":60000.0}"#.to_owned(),
                CreateChannel { client_limit: Some(3), timeout_ms: Some(60_000), ..ECHO },
            ),
            (
                r#"{"pattern":"echo","clientLimit":-1,"timeout":-1.0}"#.to_owned(),
                CreateChannel { timeout_ms: None, ..ECHO },
            ),
            (
                r#"{"pattern":"echo","clientLimit":0,"timeout":-0}"#.to_owned(),
                CreateChannel { client_limit: Some(0), timeout_ms: Some(0), ..ECHO },
            ),
            (
                format!(r#"{{"timeout":{most},"clientLimit":{most},"pattern":"fan-in-out"}}"#),
                CreateChannel {
                    pattern: Pattern::FanInOut,
                    client_limit: Some(most),
                    timeout_ms: Some(most),
                    history: None,
                },
            ),
        ] {
            assert_eq!(body(&text), Ok(wanted), "{text}");
        }
    }

    #[test]
    fn an_invalid_field_is_named_in_the_error() {
        for (text, name) in [
            ("", "pattern"),
            ("  \n", "pattern"),
            ("{}", "pattern"),
            (r#"{"pattern":null}"#, "pattern"),
            (r#"{"pattern":"nope"}"#, "is \"nope\"; it must be one of \"echo\", \"pub-sub\", \"push-pull\""),
            (r#"{"pattern":5}"#, "pattern"),
            (r#"{"pattern":["echo"]}"#, "pattern"),
            (r#"{"pattern":"echo","pattern":"echo"}"#, "pattern"),
            (r#"{"pattern":"echo","timeout":1,"timeout":1}"#, "timeout"),
            (r#"{"pattern":"echo","timeout":null,"timeout":1}"#, "timeout"),
            (r#"{"pattern":"echo","auth":"a","auth":"b"}"#, "auth"),
            (r#"{"pattern":"echo","timeout":1.5}"#, "\"timeout\" is \"1.5\"; it must be a duration with a unit"),
            (r#"{"pattern":"echo","timeout":1e3}"#, "timeout"),
            (r#"{"pattern":"echo","timeout":"soon"}"#, "timeout"),
            (r#"{"pattern":"echo","timeout":-2}"#, "timeout"),
            (r#"{"pattern":"echo","timeout":-1.5}"#, "timeout"),
            (r#"{"pattern":"echo","clientLimit":"1h"}"#, "clientLimit"),
            (r#"{"pattern":"echo","clientLimit":3,"clientlimit":3}"#, "clientLimit"),
            (r#"{"pattern":"echo","timeout":true}"#, "timeout"),
            (r#"{"pattern":"echo","timeout":[]}"#, "timeout"),
            (r#"{"pattern":"echo","clientLimit":9007199254740993}"#, "clientLimit"),
            (r#"{"pattern":"echo","clientLimit":99999999999999999999999}"#, "clientLimit"),
        ] {
            let detail = body(text).unwrap_err();
            assert!(detail.contains(name), "{text}: {detail}");
        }
    }

    #[test]
    fn history_settings_are_read() {
        let kept = |history: &str| {
            let body = format!(r#"{{"pattern":"pub-sub","history":{history}}}"#);
            post(&HeaderMap::new(), body.as_bytes())
                .map(|create| create.history)
                .map_err(|problem| problem.detail.into_owned())
        };
        let usual = Retention { size: 100, ttl_ms: 300_000, bytes: 1_048_576 };
        for (history, wanted) in [
            ("true", Some(usual)),
            ("\"yes\"", Some(usual)),
            ("{}", Some(usual)),
            ("false", None),
            ("null", None),
            (r#"{"size":1}"#, Some(Retention { size: 1, ..usual })),
            (
                r#"{"Size":2.0,"ttl":"10s","bytes":"64K","x":1}"#,
                Some(Retention { size: 2, ttl_ms: 10_000, bytes: 65_536 }),
            ),
        ] {
            assert_eq!(kept(history), Ok(wanted), "{history}");
        }
        for (history, name) in [
            ("5", "\"history\" is \"5\"; it must be true, false"),
            ("[]", "\"history\""),
            (r#"{"size":0}"#, "\"size\" of \"history\" is \"0\""),
            (r#"{"ttl":-2}"#, "\"ttl\""),
            (r#"{"bytes":"lots"}"#, "\"bytes\""),
            (r#"{"size":1,"size":1}"#, "size"),
        ] {
            let detail = kept(history).unwrap_err();
            assert!(detail.contains(name), "{history}: {detail}");
        }
        assert!(body(r#"{"pattern":"push-pull","history":true}"#).unwrap_err().contains("push-pull"));
        assert_eq!(body(r#"{"pattern":"push-pull","history":false}"#).unwrap().history, None);
        assert_eq!(query("pattern=pub-sub&history=true").unwrap().history, Some(usual));
    }

    #[test]
    fn settings_are_read_from_the_query_too() {
        assert_eq!(query("pattern=echo"), Ok(ECHO));
        assert_eq!(query("pattern=echo&clientLimit=&timeout=&auth=x"), Ok(ECHO));
        let both = CreateChannel { client_limit: Some(5), timeout_ms: None, ..ECHO };
        assert_eq!(query("clientlimit=5&pattern=ech%6f&timeout=-1"), Ok(both));
        assert_eq!(query("Client-Limit=5.0&pattern=Echo&timeout=-1&auth=a&auth=b"), Ok(both));
        assert_eq!(query("pattern=echo&timeout=1d"), Ok(ECHO));
        for (text, name) in [
            ("", "pattern"),
            ("pattern=", "pattern"),
            ("pattern=x", "pattern"),
            ("pattern=echo&pattern=echo", "pattern"),
            ("pattern=echo&clientLimit=1&clientlimit=1", "clientLimit"),
            ("pattern=echo&clientLimit=%2B1", "clientLimit"),
            ("pattern=echo&timeout=1.5", "timeout"),
            ("pattern=echo&timeout=-", "timeout"),
        ] {
            let detail = query(text).unwrap_err();
            assert!(detail.contains(name), "{text}: {detail}");
        }
    }

    #[test]
    fn a_body_of_another_type_is_refused() {
        let check = |value: &'static str| {
            let headers = HeaderMap::from_iter([(CONTENT_TYPE, http::HeaderValue::from_static(value))]);
            check_content_type(&headers).map_err(|problem| problem.status.as_u16())
        };
        assert_eq!(check_content_type(&HeaderMap::new()), Ok(()));
        for good in [
            "application/json",
            "Application/JSON; charset=utf-8",
            "application/vnd.api+json",
            "text/json ;x",
            "",
            "text/plain;charset=UTF-8",
            "application/x-www-form-urlencoded",
        ] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for bad in ["text/html", "application/xml", "multipart/form-data; boundary=x", "json", "application/jsonp"] {
            assert_eq!(check(bad), Err(415), "{bad}");
        }
    }

    #[test]
    fn a_form_is_read_if_the_content_type_says_so() {
        let read = |content_type: &'static str, body: &str| {
            let headers = HeaderMap::from_iter([(CONTENT_TYPE, http::HeaderValue::from_static(content_type))]);
            post(&headers, body.as_bytes()).map_err(|problem| problem.status.as_u16())
        };
        let limited = CreateChannel { client_limit: Some(3), ..ECHO };
        for (content_type, body) in [
            ("application/x-www-form-urlencoded", "pattern=echo&clientLimit=3"),
            ("application/x-www-form-urlencoded", r#"{"pattern":"echo","clientLimit":3}"#),
            ("text/plain;charset=UTF-8", r#"{"pattern":"echo","clientLimit":3}"#),
            ("application/json", r#"{"pattern":"echo","clientLimit":3}"#),
        ] {
            assert_eq!(read(content_type, body), Ok(limited), "{content_type} {body}");
        }
        assert_eq!(read("application/json", "pattern=echo"), Err(400));
        assert_eq!(read("multipart/form-data", "pattern=echo"), Err(415));
    }

    proptest! {
        #[test]
        fn any_body_is_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let read = post(&HeaderMap::new(), &bytes);
            prop_assert!(read.is_ok() || read.is_err_and(|problem| problem.status.as_u16() == 400));
        }

        #[test]
        fn integers_are_read_as_they_are_written(number in any::<i64>()) {
            let read = body(&format!(r#"{{"pattern":"echo","timeout":{number}}}"#)).ok().map(|create| create.timeout_ms);
            let wanted = match number {
                -1 => Some(None),
                number => u64::try_from(number).ok().filter(|&n| n <= MILLIS_OR_CLIENTS_MAX).map(Some),
            };
            prop_assert_eq!(read, wanted);
        }
    }
}
