//! Verifies and parses requests from an app's backend.

use std::borrow::Cow;

use http::Method;
use md5::{Digest, Md5};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::app::{SigningKey, hex_digits};
use crate::codec::http::Target;
use crate::settings::PusherApp;

/// The maximum difference between a request's timestamp and this node's clock, in seconds.
const AGE_SECS_MAX: u64 = 600;
/// The maximum number of channels per event.
pub(crate) const CHANNELS_MAX: usize = 100;
/// The maximum number of events per request.
pub(crate) const BATCH_MAX: usize = 10;
/// The maximum length of an event name, in bytes.
const EVENT_BYTES_MAX: usize = 200;
/// The query parameters of a signed request with a body.
const USUAL_PARAMETERS: usize = 5;

/// A verified request signature, with the digest against which the body is checked later.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Signature {
    body_md5: Option<String>,
}

impl Signature {
    /// Verifies a request's signature. `now` is the Unix time in seconds, or 0 if it is unknown.
    ///
    /// # Errors
    /// A message for the caller that names the invalid parameter.
    pub(crate) fn check(
        key: &SigningKey,
        app: &PusherApp,
        method: &Method,
        target: &Target,
        now: u64,
    ) -> Result<Signature, &'static str> {
        let mut pairs = Vec::with_capacity(USUAL_PARAMETERS);
        pairs.extend(target.query().pairs().map(|(name, value)| (lower_case(name), value)));
        pairs.sort_unstable();
        let get = |wanted: &str| pairs.iter().find(|(name, _)| name == wanted).map(|(_, value)| &**value);
        if get("auth_key") != Some(&app.key) {
            return Err("The parameter \"auth_key\" does not match the app's key.");
        }
        let time: u64 = get("auth_timestamp").and_then(|text| text.parse().ok()).unwrap_or_default();
        if now > 0 && time.abs_diff(now) > AGE_SECS_MAX {
            return Err("The parameter \"auth_timestamp\" differs from the server's time by more than 600 seconds.");
        }
        let given = get("auth_signature").unwrap_or_default();
        let mut query = String::with_capacity(target.query().raw().len());
        for (name, value) in pairs.iter().filter(|(name, _)| name != "auth_signature") {
            query.extend([if query.is_empty() { "" } else { "&" }, name, "=", value]);
        }
        let covers = |path: &str| key.has_signed(given, &[method.as_str(), "\n", path, "\n", &query]);
        // Libraries sign a path with a user id such as `auth0|7` before their HTTP client percent-encodes it. A decoded path that still
        // contains `%` is excluded, because it is also the encoded path of another user.
        let decoded = Some(target.path()).filter(|path| *path != target.raw_path() && !path.contains('%'));
        if !covers(target.raw_path()) && !decoded.is_some_and(covers) {
            return Err("The parameter \"auth_signature\" is invalid.");
        }
        Ok(Signature { body_md5: get("body_md5").map(str::to_ascii_lowercase) })
    }

    /// Returns whether `body` matches the signed digest.
    pub(crate) fn covers(&self, body: &[u8]) -> bool {
        match &self.body_md5 {
            Some(signed) => <[u8; 16]>::from(Md5::digest(body)).map(hex_digits).as_flattened() == signed.as_bytes(),
            None => body.is_empty(),
        }
    }
}

fn lower_case(text: Cow<'_, str>) -> Cow<'_, str> {
    if text.bytes().any(|byte| byte.is_ascii_uppercase()) { text.to_ascii_lowercase().into() } else { text }
}

/// An event published by a backend.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Event {
    /// The event's name.
    pub name: String,
    /// The payload as JSON, usually a string.
    pub data: String,
    /// The names of the target channels.
    pub channels: Vec<String>,
    /// A connection to exclude from delivery.
    pub socket_id: Option<String>,
    /// The channel attributes to include in the response.
    pub info: String,
}

#[derive(Deserialize)]
struct RawEvent {
    name: String,
    data: Option<Box<RawValue>>,
    #[serde(default)]
    channels: Vec<String>,
    channel: Option<String>,
    socket_id: Option<String>,
    info: Option<String>,
}

impl RawEvent {
    fn check(self) -> Result<Event, String> {
        let RawEvent { name, data, mut channels, channel, socket_id, info } = self;
        channels.extend(channel);
        if name.is_empty() || name.len() > EVENT_BYTES_MAX {
            return Err(format!("The event name must be 1 to {EVENT_BYTES_MAX} bytes long."));
        }
        if channels.is_empty() || channels.len() > CHANNELS_MAX {
            return Err(format!("An event must have 1 to {CHANNELS_MAX} channels."));
        }
        let Some(data) = data else { return Err("The field \"data\" is missing.".to_owned()) };
        let data = Box::<str>::from(data).into_string();
        Ok(Event { name, data, channels, socket_id, info: info.unwrap_or_default() })
    }
}

/// Parses the body of `POST …/events`.
///
/// # Errors
/// A message for the caller that describes the problem.
pub(crate) fn read_event(body: &[u8]) -> Result<Event, String> {
    let raw: RawEvent =
        serde_json::from_slice(body).map_err(|error| format!("The body is not a valid event: {error}."))?;
    raw.check()
}

/// Parses the body of `POST …/batch_events`.
///
/// # Errors
/// A message for the caller that describes the problem.
pub(crate) fn read_batch(body: &[u8]) -> Result<Vec<Event>, String> {
    #[derive(Deserialize)]
    struct Batch {
        batch: Vec<RawEvent>,
    }
    let Batch { batch } =
        serde_json::from_slice(body).map_err(|error| format!("The body is not a valid batch of events: {error}."))?;
    if batch.len() > BATCH_MAX {
        return Err(format!("Batch too large. The limit is {BATCH_MAX} events."));
    }
    batch.into_iter().map(RawEvent::check).collect()
}

#[cfg(test)]
mod tests {
    use super::super::app::example;
    use super::*;

    const BODY: &[u8] = br#"{"name":"foo","channels":["project-3"],"data":"{\"some\":\"data\"}"}"#;
    const TIME: u64 = 1_353_088_179;

    fn check(query: &str, now: u64) -> Result<Signature, &'static str> {
        let target = Target::parse(&Method::POST, format!("/apps/3/events?{query}").as_bytes()).unwrap();
        Signature::check(&SigningKey::new(&example()), &example(), &Method::POST, &target, now)
    }

    /// The test vector from Pusher's documentation.
    #[test]
    fn accepts_a_request_signed_by_pushers_libraries() {
        let signed = "body_md5=ec365a775a4cd0599faeb73354201b6f&auth_version=1.0&auth_key=278d425bdf160c739803\
                      &auth_timestamp=1353088179&auth_signature=";
        let right = format!("{signed}da454824c97ba181a32ccc17a72625ba02771f50b50e1e7430e47a1f3f457e6c");
        let signature = check(&right, TIME + 599).unwrap();
        assert!(signature.covers(BODY) && !signature.covers(b"{}") && !signature.covers(b""));
        assert!(check(&right, 0).is_ok(), "a node that does not know the time");
        assert!(check(&right, TIME + 601).unwrap_err().contains("auth_timestamp"));
        assert!(check(&format!("{signed}00"), TIME).unwrap_err().contains("auth_signature"));
        assert!(check(&format!("{right}&info=user_count"), TIME).unwrap_err().contains("auth_signature"));
        assert!(check("", TIME).unwrap_err().contains("auth_key"));
    }

    #[test]
    fn a_path_may_be_signed_before_it_is_percent_encoded() {
        let app = example();
        let path = |user: &str| format!("/apps/3/users/{user}/terminate_connections");
        for (signed, sent, is_valid) in [
            ("a|b c", "a%7Cb%20c", true),
            ("a%7Cb", "a%7Cb", true),
            ("a|b", "a|b", true),
            ("a|b", "a%7Cc", false),
            ("a%7Cb", "a%257Cb", false),
        ] {
            let query = format!("auth_key={}", app.key);
            let signature = super::super::app::sign(&app, &["POST\n", &path(signed), "\n", &query]);
            let target = format!("{}?{query}&auth_signature={signature}", path(sent));
            let target = Target::parse(&Method::POST, target.as_bytes()).unwrap();
            assert_eq!(
                Signature::check(&SigningKey::new(&app), &app, &Method::POST, &target, 0).is_ok(),
                is_valid,
                "{signed} as {sent}"
            );
        }
    }

    #[test]
    fn parses_events_from_server_libraries() {
        let event = read_event(BODY).unwrap();
        assert_eq!((&*event.name, &*event.data), ("foo", r#""{\"some\":\"data\"}""#));
        assert_eq!(event.channels, ["project-3"]);
        let batch =
            read_batch(br#"{"batch":[{"name":"a","channel":"b","data":"x","socket_id":"1.2","info":"user_count"}]}"#);
        assert_eq!(batch.unwrap()[0].socket_id.as_deref(), Some("1.2"));
        let many = format!(r#"{{"name":"a","data":"","channels":[{}"x"]}}"#, "\"x\",".repeat(CHANNELS_MAX));
        for bad in [
            r#"{"name":"a","data":""}"#,
            r#"{"name":"","data":"","channel":"a"}"#,
            r#"{"name":"a","channel":"b"}"#,
            &many,
            "x",
        ] {
            assert!(read_event(bad.as_bytes()).is_err(), "{bad}");
        }
        let eleven =
            format!(r#"{{"batch":[{}]}}"#, [r#"{"name":"a","channel":"b","data":"x"}"#; BATCH_MAX + 1].join(","));
        assert!(read_batch(eleven.as_bytes()).is_err());
    }
}
