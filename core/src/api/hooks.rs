//! The requests and responses of webhooks.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use http::StatusCode;
use serde::Serialize;

use super::Response;
use super::create::check_content_type;
use super::hook_options::WantedOptions;
use super::options::{body_text, opt, tables};
use super::problem::Problem;
use super::response::{put_json_text, put_message};
use crate::base::cursor::{Cursor, Since};
use crate::base::duration;
use crate::base::error_code::ErrorCode;
use crate::base::text::{self, shorten};
use crate::codec::http::Fields;
use crate::webhook::{BATCH_DELAY_MS_MAX, BATCH_SIZE_MAX, Batch, Hook, HookId, Url, UrlError};

/// An operation on the webhooks of a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HookCall {
    /// `POST /channels/{id}/hooks`.
    Create,
    /// `GET /channels/{id}/hooks`.
    List,
    /// `GET /channels/{id}/hooks/{hook}`.
    Get(HookId),
    /// `PUT /channels/{id}/hooks/{hook}`.
    Replace(HookId),
    /// `DELETE /channels/{id}/hooks/{hook}`.
    Delete(HookId),
    /// `POST /channels/{id}/hooks/{hook}/replay`.
    Replay(HookId),
}

/// The requested settings of a webhook. A missing one is left unchanged.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct WantedHook {
    /// The URL to deliver to.
    pub url: Option<Url>,
    /// The position that a new webhook starts at.
    pub since: Option<Since>,
    /// How messages are batched. `Some(None)` delivers them one at a time.
    pub batch: Option<Option<Batch>>,
    /// Whether it gets a new secret.
    pub rotates: bool,
}

impl WantedHook {
    /// Reads the body of `POST` and `PUT`.
    /// `now` is the time since the Unix epoch, so that `since` can be a time. `current` is the webhook that a `PUT` changes.
    pub(crate) fn read_at(
        headers: &impl Fields,
        body: &[u8],
        now: Duration,
        current: Option<&Hook>,
    ) -> Result<(Self, WantedOptions), Problem> {
        check_content_type(headers)?;
        let body = body_text(body)?;
        let given = tables::NEW_WEBHOOK.read_body(&body, false)?;
        let [url, since, batch] = [&opt::URL, &opt::SINCE, &tables::BATCHING].map(|option| given.get(option).text());
        let wrong = |name: &str, text: &str, right: &str| {
            Problem::bad_request(format!("The field \"{name}\" is {:?}; it must be {right}.", shorten(text)))
        };
        let url = url?.map(|text| read_url(&text));
        let since = since?.map(|text| Since::parse_at(&text, now).map_err(|allowed| wrong("since", &text, &allowed)));
        let wanted = WantedHook {
            url: url.transpose()?,
            since: since.transpose()?,
            batch: batch?.map(|text| read_batch(&text, current.and_then(|hook| hook.batch))).transpose()?,
            rotates: given.get(&opt::ROTATE).is_on()?,
        };
        Ok((wanted, WantedOptions::read(&given)?))
    }
}

/// An error never quotes the URL, because one that does not parse can have a password or a token anywhere.
fn read_url(text: &str) -> Result<Url, Problem> {
    Url::read(text::value(text)).map_err(|error| {
        let advice = if matches!(error, UrlError::HasCredentials) { " Use the field \"basicAuth\"." } else { "" };
        Problem::bad_request(format!("The field \"url\" {}.{advice}", error.reason()))
    })
}

fn read_batch(text: &str, current: Option<Batch>) -> Result<Option<Batch>, Problem> {
    let text = text::value(text);
    let wrong = || {
        let right = format!(
            "it must be false, or an object such as {{\"size\":100,\"delay\":\"1s\"}} with a size from 1 to {BATCH_SIZE_MAX} \
             and a delay of at most {} s",
            BATCH_DELAY_MS_MAX / 1_000
        );
        Problem::bad_request(format!("The field \"batch\" is {:?}; {right}.", shorten(text)))
    };
    if text::switch(text) == Some(false) {
        return Ok(None);
    }
    if !text.starts_with('{') {
        return Err(wrong());
    }
    let given = tables::WEBHOOK_BATCH.read_body(text, false)?;
    let (size, delay) = (given.get(&opt::BATCH_SIZE).text()?, given.get(&opt::BATCH_DELAY).text()?);
    let size = size.map_or(Some(100), |text| text::whole(text::value(&text)));
    let size = size.filter(|size| (1..=BATCH_SIZE_MAX).contains(size)).ok_or_else(wrong)?;
    let delay = delay.as_deref().unwrap_or("0");
    let delay_ms = duration::setting_millis(delay, current.map(|batch| batch.delay_ms));
    let delay_ms = duration::within(delay_ms, &(0..=BATCH_DELAY_MS_MAX)).map_err(|error| {
        let allowed = error.expected("a duration from 0 to \"1m\"");
        Problem::bad_request(format!("The field \"delay\" of \"batch\" is {:?}; it must be {allowed}.", shorten(delay)))
    })?;
    Ok(Some(Batch { size, delay_ms }))
}

/// A webhook's delivery state, as the channel's primary reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Progress {
    /// All messages up to this cursor are delivered. For a work queue, its offset is the number of requests in flight.
    pub at: Cursor,
    /// The number of stored messages that are not delivered yet, or `None` if the primary has not reported it.
    pub lag: Option<u64>,
    /// The status of the last response.
    pub status: Option<u64>,
    /// Why the last request failed. It is empty after a success.
    pub reason: String,
    /// The time of the next attempt, in milliseconds since 1970.
    pub next: Option<u64>,
}

/// The webhook object. It never contains the secret.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HookView {
    id: String,
    url: String,
    batch: Option<BatchView>,
    format: &'static str,
    /// The names of the custom headers. Their values are never shown.
    headers: Vec<String>,
    basic_auth: bool,
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    #[serde(flatten)]
    push: Option<PushView>,
    lag: Option<u64>,
    last_status: Option<u64>,
    last_error: Option<String>,
    next_attempt: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
struct BatchView {
    size: u64,
    delay: u64,
}

/// The fields of a work queue's webhook.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct PushView {
    concurrency: u32,
    timeout: u64,
    in_flight: Option<u64>,
}

impl HookView {
    pub(crate) fn new(id: HookId, hook: &Hook, progress: &Progress) -> Self {
        let state = match (hook.is_disabled, progress.reason.is_empty()) {
            (true, _) => "disabled",
            (false, true) => "active",
            (false, false) => "failing",
        };
        HookView {
            id: id.to_string(),
            url: hook.url.to_string(),
            batch: hook.batch.map(|batch| BatchView { size: batch.size, delay: batch.delay_ms }),
            format: hook.options.format.as_str(),
            headers: hook.options.headers.iter().map(|(name, _)| name.to_owned()).collect(),
            basic_auth: hook.options.basic_auth.is_some(),
            state,
            cursor: hook.options.push.is_none().then(|| progress.at.to_string()),
            push: hook.options.push.map(|push| PushView {
                concurrency: push.concurrency,
                timeout: push.timeout_ms,
                in_flight: progress.lag.map(|_| progress.at.offset),
            }),
            lag: progress.lag,
            last_status: progress.status,
            last_error: Some(&progress.reason).filter(|reason| !reason.is_empty()).cloned(),
            next_attempt: progress.next,
        }
    }
}

impl Response {
    /// The response for a created or changed webhook. A secret is shown only once, when it is new.
    pub(crate) fn hook(status: StatusCode, text: &str, id: HookId, secret: Option<&str>, shown: &HookView) -> Response {
        let mut body = BytesMut::with_capacity(512);
        put_message(&mut body, text);
        body.put_slice(b",\"id\":");
        put_json_text(&mut body, &id.to_string());
        if let Some(secret) = secret {
            body.put_slice(b",\"secret\":");
            put_json_text(&mut body, secret);
        }
        body.put_slice(b",\"data\":");
        let mut body = body.writer();
        // Writing to memory cannot fail.
        let written = serde_json::to_writer(&mut body, shown);
        debug_assert!(written.is_ok());
        let mut body = body.into_inner();
        body.put_u8(b'}');
        Response::json(status, body)
    }
}

impl Problem {
    /// 422: the URL failed verification, or is not allowed.
    pub(crate) fn not_confirmed(why: &str) -> Self {
        let detail = format!(
            "Webhook verification failed: {why}. The URL must respond to GET ?challenge=… with 200 and only the challenge as its body."
        );
        Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail).coded(ErrorCode::NotConfirmed)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use serde_json::Value;

    use super::*;
    use crate::base::cursor::LogId;
    use crate::webhook::{KEY_BYTES, Key};

    fn read(body: &str) -> Result<WantedHook, String> {
        WantedHook::read_at(&HeaderMap::new(), body.as_bytes(), Duration::ZERO, None)
            .map(|read| read.0)
            .map_err(|problem| problem.detail.into_owned())
    }

    #[test]
    fn a_webhook_is_parsed_from_every_supported_format() {
        let wanted = read(r#"{"url":"https://a.example/x","since":"-5","batch":{"size":"10","delay":"2s"}}"#).unwrap();
        assert_eq!(wanted.url.unwrap().host, "a.example");
        assert_eq!(wanted.since, Some(Since::Last(5)));
        assert_eq!(wanted.batch, Some(Some(Batch { size: 10, delay_ms: 2_000 })));
        assert_eq!(
            read(r#"{"batch":false,"rotate":true}"#).map(|request| (request.batch, request.rotates)),
            Ok((Some(None), true))
        );
        assert_eq!(read(r#"{"batch":{}}"#).unwrap().batch, Some(Some(Batch { size: 100, delay_ms: 0 })));
        assert_eq!(read(""), Ok(WantedHook::default()));
    }

    #[test]
    fn a_refusal_repeats_no_secret_of_the_url() {
        for url in [
            "https://ada:s3cret@a.example/",
            "https://ada:s3cret#1@a.example/",
            "https://ada:s3cret/1@a.example/",
            "https://ada:s3cret 1@a.example/",
            "ftp://ada:s3cret@a.example/",
            "ada:s3cret@a.example",
            "a.example/?token=s3cret",
        ] {
            let why = read(&format!(r#"{{"url":"{url}"}}"#)).unwrap_err();
            assert!(why.starts_with("The field \"url\" ") && !why.contains("s3cret"), "{why}");
        }
    }

    #[test]
    fn an_invalid_webhook_is_refused_with_the_reason() {
        for (body, named) in [
            (r#"{"url":"example.com"}"#, "\"url\""),
            (r#"{"since":"yesterday"}"#, "\"since\""),
            (r#"{"batch":5}"#, "\"batch\""),
            (r#"{"batch":{"size":0}}"#, "\"batch\""),
            (r#"{"batch":{"size":1001}}"#, "\"batch\""),
            (r#"{"batch":{"delay":"2m"}}"#, "\"batch\""),
            (r#"{"rotate":"perhaps"}"#, "\"rotate\""),
        ] {
            assert!(read(body).unwrap_err().contains(named), "{body}");
        }
    }

    #[test]
    fn a_webhook_is_serialized_without_its_secret() {
        let at = Cursor { log_id: LogId::of_bits(1), offset: 4 };
        let key = Key([9; KEY_BYTES]);
        let url = Url::parse("https://a.example").unwrap();
        let hook = Hook {
            url,
            key,
            old_key: None,
            batch: None,
            start: at,
            version: 0,
            turn: 0,
            is_disabled: false,
            options: Default::default(),
        };
        let progress = Progress { at, lag: Some(2), status: Some(500), reason: "why".to_owned(), next: Some(7) };
        let shown = HookView::new(HookId(3), &hook, &progress);
        assert_eq!((shown.state, shown.lag, shown.last_error.as_deref()), ("failing", Some(2), Some("why")));
        let response = Response::hook(StatusCode::CREATED, "x", HookId(3), Some("whsec_x"), &shown);
        let response: Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!((&response["id"], &response["secret"]), (&"0000000000000003".into(), &"whsec_x".into()));
        assert!(response["data"]["nextAttempt"] == 7 && !response.to_string().contains(&key.shown()));
        let hook = Hook { is_disabled: true, ..hook };
        assert_eq!(HookView::new(HookId(3), &hook, &progress).state, "disabled");
    }
}
