//! What a client says: one JSON object in each text message.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::member::read_id;

/// A wish to listen to a channel.
#[derive(Debug, Default, Deserialize)]
pub struct Subscribe {
    /// The channel's name.
    #[serde(default)]
    pub channel: String,
    /// The backend's word for it, if the channel needs one.
    #[serde(default)]
    pub auth: Option<String>,
    /// Who listens, on a presence channel. It is signed as it stands, byte for byte.
    #[serde(default)]
    pub channel_data: Option<String>,
}

/// One message of a client.
#[derive(Debug)]
pub enum Said<'a> {
    /// It wants to know whether anybody is there.
    Ping,
    /// Somebody is there.
    Pong,
    /// It wants to listen to a channel.
    Subscribe(Subscribe),
    /// It listens no more to the channel of this name.
    Unsubscribe(String),
    /// It says which user it is.
    SignIn {
        /// The backend's word for it.
        auth: String,
        /// What the backend says about the user.
        user_data: String,
        /// The user's id.
        user: String,
    },
    /// An event for the others on a channel; its name begins with `client-`.
    Event {
        /// The event's name.
        event: Cow<'a, str>,
        /// The channel's name.
        channel: Cow<'a, str>,
        /// What it says, as JSON.
        data: &'a str,
    },
    /// Something of a later protocol, or of another one.
    Other,
}

#[derive(Deserialize)]
struct Message<'a> {
    #[serde(borrow)]
    event: Cow<'a, str>,
    #[serde(borrow, default)]
    channel: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    data: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct SignIn {
    auth: String,
    user_data: String,
}

#[derive(Deserialize)]
struct User<'a> {
    #[serde(borrow)]
    id: &'a RawValue,
}

impl Said<'_> {
    /// Reads a message. Returns `None` if it is not one of this protocol.
    pub fn read(text: &[u8]) -> Option<Said<'_>> {
        let Message { event, channel, data } = serde_json::from_slice(text).ok()?;
        let data = data.map_or("null", RawValue::get);
        Some(match &*event {
            "pusher:ping" => Said::Ping,
            "pusher:pong" => Said::Pong,
            "pusher:subscribe" => Said::Subscribe(read_data(data)?),
            "pusher:unsubscribe" => Said::Unsubscribe(read_data::<Subscribe>(data)?.channel),
            "pusher:signin" => {
                let SignIn { auth, user_data } = read_data(data)?;
                let User { id } = serde_json::from_str(&user_data).ok()?;
                let user = read_id(id)?;
                Said::SignIn { auth, user_data, user }
            }
            name if name.starts_with("client-") => Said::Event { event, channel: channel?, data },
            _ => Said::Other,
        })
    }
}

/// Reads an object, or a text that holds one: some libraries write it so.
fn read_data<T: for<'de> Deserialize<'de>>(data: &str) -> Option<T> {
    if data.starts_with('"') {
        let text: String = serde_json::from_str(data).ok()?;
        return serde_json::from_str(&text).ok();
    }
    serde_json::from_str(data).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_libraries_send_is_read() {
        let read = |text: &'static str| Said::read(text.as_bytes());
        assert!(matches!(read(r#"{"event":"pusher:ping","data":{}}"#), Some(Said::Ping)));
        assert!(matches!(read(r#"{"event":"pusher:ping"}"#), Some(Said::Ping)));
        let subscribe = r#"{"event":"pusher:subscribe","data":{"auth":"k:s","channel":"private-a"}}"#;
        let Some(Said::Subscribe(Subscribe { channel, auth, channel_data })) = read(subscribe) else { panic!() };
        assert_eq!((&*channel, auth.as_deref(), channel_data), ("private-a", Some("k:s"), None));
        let nested = r#"{"event":"pusher:unsubscribe","data":"{\"channel\":\"a\"}"}"#;
        assert!(matches!(read(nested), Some(Said::Unsubscribe(channel)) if channel == "a"));
        let event = r#"{"event":"client-\u0061","channel":"private-a","data":{"a": [1]}}"#;
        assert!(
            matches!(read(event), Some(Said::Event { event, channel, data }) if event == "client-a" && channel == "private-a" && data == r#"{"a": [1]}"#)
        );
        let sign_in = r#"{"event":"pusher:signin","data":{"auth":"k:s","user_data":"{\"id\":\"7\"}"}}"#;
        assert!(matches!(read(sign_in), Some(Said::SignIn { user, .. }) if user == "7"));
        assert!(matches!(read(r#"{"event":"pusher:new"}"#), Some(Said::Other)));
        for bad in ["", "[]", "{}", r#"{"event":"client-a","data":1}"#, r#"{"event":"pusher:subscribe"}"#, "\u{feff}{}"]
        {
            assert!(read(bad).is_none(), "{bad}");
        }
    }
}
