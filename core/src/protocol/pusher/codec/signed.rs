//! Requests of an application's backend: how they are signed, and which events they bring.

use http::Method;
use md5::{Digest, Md5};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::app::has_signed;
use crate::config::PusherApp;
use crate::wire::http::Target;

/// How many seconds a request may be older or younger than this node's clock says.
const AGE_SECS_MAX: u64 = 600;
/// Channels that one event may go to.
pub const CHANNELS_MAX: usize = 100;
/// Events in one request.
pub const BATCH_MAX: usize = 10;
/// The longest name of an event, in bytes.
const EVENT_BYTES_MAX: usize = 200;

/// What a good signature says about the body, which comes later.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Signature {
    body_md5: Option<String>,
}

impl Signature {
    /// Checks the signature of a request. `now` is in seconds since 1970, 0 where the time of day is not known.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn check(app: &PusherApp, method: &Method, target: &Target, now: u64) -> Result<Signature, &'static str> {
        let mut pairs: Vec<_> =
            target.query().pairs().map(|(name, value)| (name.to_ascii_lowercase(), value.into_owned())).collect();
        pairs.sort();
        let get = |wanted: &str| pairs.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str());
        if get("auth_key") != Some(&app.key) {
            return Err("The parameter \"auth_key\" does not match the app's key.");
        }
        let time: u64 = get("auth_timestamp").and_then(|text| text.parse().ok()).unwrap_or_default();
        if now > 0 && time.abs_diff(now) > AGE_SECS_MAX {
            return Err("The parameter \"auth_timestamp\" differs from the server's time by more than 600 seconds.");
        }
        let given = get("auth_signature").unwrap_or_default();
        let signed = pairs.iter().filter(|(name, _)| name != "auth_signature");
        let signed: Vec<String> = signed.map(|(name, value)| format!("{name}={value}")).collect();
        if !has_signed(app, given, &[method.as_str(), "\n", target.raw_path(), "\n", &signed.join("&")]) {
            return Err("The parameter \"auth_signature\" is invalid.");
        }
        Ok(Signature { body_md5: get("body_md5").map(str::to_ascii_lowercase) })
    }

    /// Whether the body is the one that was signed.
    pub fn covers(&self, body: &[u8]) -> bool {
        match &self.body_md5 {
            Some(signed) => Md5::digest(body).iter().map(|byte| format!("{byte:02x}")).collect::<String>() == *signed,
            None => body.is_empty(),
        }
    }
}

/// An event that a backend sends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// Its name.
    pub name: String,
    /// What it says, as JSON: most often a text.
    pub data: String,
    /// The names of the channels that it is for.
    pub channels: Vec<String>,
    /// The connection that does not get it.
    pub socket_id: Option<String>,
    /// What the backend wants to know about the channels.
    pub info: String,
}

#[derive(Deserialize)]
struct Given {
    name: String,
    data: Option<Box<RawValue>>,
    #[serde(default)]
    channels: Vec<String>,
    channel: Option<String>,
    socket_id: Option<String>,
    info: Option<String>,
}

impl Given {
    fn check(self) -> Result<Event, String> {
        let Given { name, data, mut channels, channel, socket_id, info } = self;
        channels.extend(channel);
        if name.is_empty() || name.len() > EVENT_BYTES_MAX {
            return Err(format!("The event name must be 1 to {EVENT_BYTES_MAX} bytes long."));
        }
        if channels.is_empty() || channels.len() > CHANNELS_MAX {
            return Err(format!("An event must have 1 to {CHANNELS_MAX} channels."));
        }
        let Some(data) = data else { return Err("The field \"data\" is missing.".to_owned()) };
        let data = data.get().to_owned();
        Ok(Event { name, data, channels, socket_id, info: info.unwrap_or_default() })
    }
}

/// Reads the body of `POST …/events`.
///
/// # Errors
/// What is wrong with it.
pub fn read_event(body: &[u8]) -> Result<Event, String> {
    let given: Given =
        serde_json::from_slice(body).map_err(|error| format!("The body is not a valid event: {error}."))?;
    given.check()
}

/// Reads the body of `POST …/batch_events`.
///
/// # Errors
/// What is wrong with it.
pub fn read_batch(body: &[u8]) -> Result<Vec<Event>, String> {
    #[derive(Deserialize)]
    struct Batch {
        batch: Vec<Given>,
    }
    let Batch { batch } =
        serde_json::from_slice(body).map_err(|error| format!("The body is not a valid batch of events: {error}."))?;
    if batch.len() > BATCH_MAX {
        return Err(format!("Batch too large. The limit is {BATCH_MAX} events."));
    }
    batch.into_iter().map(Given::check).collect()
}

#[cfg(test)]
mod tests {
    use super::super::app::example;
    use super::*;

    const BODY: &[u8] = br#"{"name":"foo","channels":["project-3"],"data":"{\"some\":\"data\"}"}"#;
    const TIME: u64 = 1_353_088_179;

    fn check(query: &str, now: u64) -> Result<Signature, &'static str> {
        let target = Target::parse(&Method::POST, format!("/apps/3/events?{query}").as_bytes()).unwrap();
        Signature::check(&example(), &Method::POST, &target, now)
    }

    /// The vector of Pusher's documentation.
    #[test]
    fn a_request_of_pushers_libraries_is_let_in() {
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
    fn events_are_read_as_libraries_write_them() {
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
