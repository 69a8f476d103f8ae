//! Parses client messages. Each is one JSON object in a text message.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::member::read_id;

/// A subscription request.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Subscribe {
    /// The channel's name.
    #[serde(default)]
    pub channel: String,
    /// The backend's signature, if the channel requires one.
    #[serde(default)]
    pub auth: Option<String>,
    /// The member data for a presence channel. The signature covers these exact bytes.
    #[serde(default)]
    pub channel_data: Option<String>,
}

/// A message from a client.
#[derive(Debug)]
pub(crate) enum ClientEvent<'a> {
    /// A heartbeat request.
    Ping,
    /// A heartbeat response.
    Pong,
    /// Subscribes to a channel.
    Subscribe(Subscribe),
    /// Unsubscribes from the named channel.
    Unsubscribe(String),
    /// Authenticates the connection as a user.
    SignIn {
        /// The backend's signature.
        auth: String,
        /// The user data that the backend signed.
        user_data: String,
        /// The user's id.
        user: String,
    },
    /// A client event for the channel's other subscribers. Its name starts with `client-`.
    Event {
        /// The event's name.
        event: Cow<'a, str>,
        /// The channel's name.
        channel: Cow<'a, str>,
        /// The payload, as JSON.
        data: &'a str,
    },
    /// An unknown event, for example from a later protocol version.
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

impl ClientEvent<'_> {
    /// Parses a message. Returns `None` if it is not a valid Pusher message.
    pub(crate) fn read(text: &[u8]) -> Option<ClientEvent<'_>> {
        let Message { event, channel, data } = serde_json::from_slice(text).ok()?;
        let data = data.map_or("null", RawValue::get);
        Some(match &*event {
            "pusher:ping" => ClientEvent::Ping,
            "pusher:pong" => ClientEvent::Pong,
            "pusher:subscribe" => ClientEvent::Subscribe(read_data(data)?),
            "pusher:unsubscribe" => ClientEvent::Unsubscribe(read_data::<Subscribe>(data)?.channel),
            "pusher:signin" => {
                let SignIn { auth, user_data } = read_data(data)?;
                let User { id } = serde_json::from_str(&user_data).ok()?;
                let user = read_id(id)?;
                ClientEvent::SignIn { auth, user_data, user }
            }
            name if name.starts_with("client-") => ClientEvent::Event { event, channel: channel?, data },
            _ => ClientEvent::Other,
        })
    }
}

/// Parses a JSON object. Some libraries send it encoded in a string.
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
    fn parses_messages_from_client_libraries() {
        let read = |text: &'static str| ClientEvent::read(text.as_bytes());
        assert!(matches!(read(r#"{"event":"pusher:ping","data":{}}"#), Some(ClientEvent::Ping)));
        assert!(matches!(read(r#"{"event":"pusher:ping"}"#), Some(ClientEvent::Ping)));
        let subscribe = r#"{"event":"pusher:subscribe","data":{"auth":"k:s","channel":"private-a"}}"#;
        let Some(ClientEvent::Subscribe(Subscribe { channel, auth, channel_data })) = read(subscribe) else { panic!() };
        assert_eq!((&*channel, auth.as_deref(), channel_data), ("private-a", Some("k:s"), None));
        let nested = r#"{"event":"pusher:unsubscribe","data":"{\"channel\":\"a\"}"}"#;
        assert!(matches!(read(nested), Some(ClientEvent::Unsubscribe(channel)) if channel == "a"));
        let event = r#"{"event":"client-\u0061","channel":"private-a","data":{"a": [1]}}"#;
        assert!(
            matches!(read(event), Some(ClientEvent::Event { event, channel, data }) if event == "client-a" && channel == "private-a" && data == r#"{"a": [1]}"#)
        );
        let sign_in = r#"{"event":"pusher:signin","data":{"auth":"k:s","user_data":"{\"id\":\"7\"}"}}"#;
        assert!(matches!(read(sign_in), Some(ClientEvent::SignIn { user, .. }) if user == "7"));
        assert!(matches!(read(r#"{"event":"pusher:new"}"#), Some(ClientEvent::Other)));
        for bad in ["", "[]", "{}", r#"{"event":"client-a","data":1}"#, r#"{"event":"pusher:subscribe"}"#, "\u{feff}{}"]
        {
            assert!(read(bad).is_none(), "{bad}");
        }
    }
}
