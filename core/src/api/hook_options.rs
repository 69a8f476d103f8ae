//! The fields `verify`, `headers`, `basicAuth`, `format`, `concurrency` and `timeout` of a webhook request.
//! No error quotes a header's value or a password.

use serde::Deserialize;
use serde_json::{Map, Value};

use super::options::{Given, opt};
use super::problem::Problem;
use crate::base::duration;
use crate::base::text::{self, is_same_name, shorten};
use crate::webhook::{BasicAuth, BodyFormat, Headers, Hook, PushOptions, RequestOptions};

/// The webhook options in a request. `None` leaves an option unchanged.
#[derive(Debug)]
pub(crate) struct WantedOptions {
    /// Whether the challenge is skipped.
    pub(crate) skips_challenge: bool,
    headers: Option<Headers>,
    basic_auth: Option<Option<BasicAuth>>,
    format: Option<BodyFormat>,
    /// Only a work queue reads these.
    concurrency: Option<String>,
    timeout: Option<String>,
}

fn invalid(field: &str, why: &str) -> Problem {
    Problem::bad_request(format!("The field \"{field}\" {why}."))
}

fn is_false(text: &str) -> bool {
    text::switch(text::value(text)) == Some(false)
}

fn read_headers(text: &str) -> Result<Headers, Problem> {
    // A response lists the names of the headers.
    if is_false(text) || text == "[]" {
        return Ok(Headers::default());
    }
    let wrong = || invalid("headers", r#"must be an object of strings, such as {"X-Api-Key":"…"}"#);
    let object: Map<String, Value> = serde_json::from_str(text).map_err(|_| wrong())?;
    let pairs = object.into_iter().map(|(name, value)| Some((name, value.as_str()?.trim().to_owned())));
    Headers::new(pairs.collect::<Option<_>>().ok_or_else(wrong)?).map_err(|why| invalid("headers", &why))
}

fn read_basic_auth(text: &str) -> Result<Option<BasicAuth>, Problem> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Given {
        username: String,
        #[serde(default)]
        password: String,
    }
    if is_false(text) {
        return Ok(None);
    }
    let wrong = |_| invalid("basicAuth", r#"must be false, or an object such as {"username":"…","password":"…"}"#);
    let Given { username, password } = serde_json::from_str(text).map_err(wrong)?;
    BasicAuth::new(&username, &password).map(Some).map_err(|why| invalid("basicAuth", &why))
}

fn read_format(text: &str) -> Result<BodyFormat, Problem> {
    let known =
        [BodyFormat::Json, BodyFormat::Raw].into_iter().find(|format| is_same_name(format.as_str(), text::value(text)));
    known.ok_or_else(|| invalid("format", &format!("is {:?}; it must be \"json\" or \"raw\"", shorten(text))))
}

impl WantedOptions {
    pub(super) fn read(given: &Given) -> Result<Self, Problem> {
        Ok(WantedOptions {
            skips_challenge: given.get(&opt::VERIFY).switch()? == Some(false),
            headers: given.get(&opt::HEADERS).text()?.as_deref().map(read_headers).transpose()?,
            basic_auth: given.get(&opt::BASIC_AUTH).text()?.as_deref().map(read_basic_auth).transpose()?,
            format: given.get(&opt::FORMAT).text()?.as_deref().map(read_format).transpose()?,
            concurrency: given.get(&opt::CONCURRENCY).string()?,
            timeout: given.get(&opt::TIMEOUT).string()?,
        })
    }

    fn push(&self, current: Option<PushOptions>) -> Result<PushOptions, Problem> {
        let old = current.unwrap_or(PushOptions::DEFAULT);
        let concurrency = self
            .concurrency
            .as_deref()
            .map_or(Some(old.concurrency), |given| text::whole(text::value(given))?.try_into().ok());
        let timeout_ms = self
            .timeout
            .as_deref()
            .map_or(Ok(old.timeout_ms), |given| duration::setting_millis(given, current.map(|push| push.timeout_ms)));
        Ok(PushOptions {
            concurrency: concurrency
                .filter(|concurrency| PushOptions::CONCURRENCY.contains(concurrency))
                .ok_or_else(|| invalid("concurrency", "must be a whole number from 1 to 256"))?,
            timeout_ms: duration::within(timeout_ms, &PushOptions::TIMEOUT_MS).map_err(|error| {
                invalid("timeout", &format!("must be {}", error.expected("a duration from \"1s\" to \"15m\"")))
            })?,
        })
    }

    /// Returns the new options of `hook`.
    ///
    /// Stored credentials are never carried over to a new URL, because its owner could read them.
    pub(crate) fn apply(self, hook: &Hook, has_moved: bool, is_queue: bool) -> Result<RequestOptions, Problem> {
        let given = [("concurrency", &self.concurrency), ("timeout", &self.timeout)];
        if let Some((field, _)) = given.into_iter().find(|(_, value)| value.is_some() && !is_queue) {
            return Err(invalid(field, "applies only to work queues"));
        }
        let old = &hook.options;
        let required = "is required when the URL changes. Pass it again, or pass false to remove it";
        if has_moved && self.headers.is_none() && old.headers != Headers::default() {
            return Err(invalid("headers", required));
        }
        if has_moved && self.basic_auth.is_none() && old.basic_auth.is_some() {
            return Err(invalid("basicAuth", required));
        }
        let options = RequestOptions {
            push: is_queue.then(|| self.push(old.push)).transpose()?,
            headers: self.headers.unwrap_or_else(|| old.headers.clone()),
            basic_auth: self.basic_auth.unwrap_or_else(|| old.basic_auth.clone()),
            format: self.format.unwrap_or(old.format),
        };
        let has_authorization = options.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("authorization"));
        if has_authorization && options.basic_auth.is_some() {
            return Err(invalid("basicAuth", "cannot be combined with an Authorization header"));
        }
        if options.format == BodyFormat::Raw && hook.batch.is_some() {
            return Err(invalid(
                "batch",
                "cannot be combined with the format \"raw\", which sends one message per request",
            ));
        }
        Ok(options)
    }
}
