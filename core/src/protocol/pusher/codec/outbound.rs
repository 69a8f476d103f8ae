//! Encodes messages to clients. Each is one JSON object in a text message.

use crate::codec::json::put_string;
use crate::model::presence::{Member, PresenceSet};

/// A client sends a ping after this many seconds without a message.
const ACTIVITY_TIMEOUT_SECS: u64 = 120;

/// A message to a client.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ServerEvent<'a> {
    /// The first message on a connection, with its socket id.
    Established(&'a str),
    /// A heartbeat response.
    Pong,
    /// Confirms a subscription to a public or private channel.
    Subscribed(&'a str),
    /// Confirms a subscription to a presence channel and lists its members.
    Joined(&'a str, &'a PresenceSet),
    /// Rejects a subscription: the channel, the error type, the reason and the equivalent HTTP status.
    Refused(&'a str, &'static str, &'a str, u16),
    /// A user has joined a presence channel.
    Added(&'a str, &'a Member),
    /// A user has left a presence channel.
    Removed(&'a str, &'a Member),
    /// Confirms a sign-in and repeats the user data.
    SignedIn(&'a str),
    /// The cache channel has no cached event.
    CacheMiss(&'a str),
    /// Reports an invalid client message, with an optional error code.
    Error(Option<u16>, &'a str),
}

impl ServerEvent<'_> {
    /// Encodes the message.
    pub(crate) fn write(self) -> Vec<u8> {
        match self {
            ServerEvent::Established(id) => {
                let data = format!(r#"{{"socket_id":{},"activity_timeout":{ACTIVITY_TIMEOUT_SECS}}}"#, text(id));
                event("pusher:connection_established", None, &text(&data))
            }
            ServerEvent::Pong => event("pusher:pong", None, "{}"),
            ServerEvent::Subscribed(channel) => {
                event("pusher_internal:subscription_succeeded", Some(channel), r#""{}""#)
            }
            ServerEvent::Joined(channel, members) => {
                event("pusher_internal:subscription_succeeded", Some(channel), &text(&presence(members)))
            }
            ServerEvent::Refused(channel, kind, why, status) => {
                let data = format!(r#"{{"type":{},"error":{},"status":{status}}}"#, text(kind), text(why));
                event("pusher:subscription_error", Some(channel), &data)
            }
            ServerEvent::Added(channel, Member { user, info }) => {
                let info = info.as_deref().unwrap_or("{}");
                let data = format!(r#"{{"user_id":{},"user_info":{info}}}"#, text(user));
                event("pusher_internal:member_added", Some(channel), &text(&data))
            }
            ServerEvent::Removed(channel, Member { user, .. }) => {
                let data = format!(r#"{{"user_id":{}}}"#, text(user));
                event("pusher_internal:member_removed", Some(channel), &text(&data))
            }
            ServerEvent::SignedIn(user_data) => {
                event("pusher:signin_success", None, &format!(r#"{{"user_data":{}}}"#, text(user_data)))
            }
            ServerEvent::CacheMiss(channel) => event("pusher:cache_miss", Some(channel), "{}"),
            ServerEvent::Error(code, why) => {
                let code = code.map_or("null".to_owned(), |code| code.to_string());
                event("pusher:error", None, &format!(r#"{{"code":{code},"message":{}}}"#, text(why)))
            }
        }
    }
}

/// Encodes a channel event. `data` is JSON and is copied verbatim. `user` is the sender on a presence channel.
pub(crate) fn channel_event(name: &str, channel: &str, data: &str, user: Option<&str>) -> Vec<u8> {
    let mut written = event(name, Some(channel), data);
    if let Some(user) = user {
        written.pop();
        written.extend_from_slice(b",\"user_id\":");
        put_string(&mut written, user);
        written.push(b'}');
    }
    written
}

fn event(name: &str, channel: Option<&str>, data: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(48 + name.len() + channel.map_or(0, str::len) + data.len());
    out.extend_from_slice(b"{\"event\":");
    put_string(&mut out, name);
    if let Some(channel) = channel {
        out.extend_from_slice(b",\"channel\":");
        put_string(&mut out, channel);
    }
    out.extend_from_slice(b",\"data\":");
    out.extend_from_slice(data.as_bytes());
    out.push(b'}');
    out
}

/// `{"presence":{"ids":[…],"hash":{id:info},"count":n}}`.
fn presence(members: &PresenceSet) -> String {
    let (mut ids, mut hash) = (String::new(), String::new());
    for Member { user, info } in members.users() {
        let (comma, id) = (if ids.is_empty() { "" } else { "," }, text(user));
        ids.extend([comma, &id]);
        hash.extend([comma, &id, ":", info.as_deref().unwrap_or("{}")]);
    }
    format!(r#"{{"presence":{{"ids":[{ids}],"hash":{{{hash}}},"count":{}}}}}"#, members.user_count())
}

/// Encodes a JSON string.
fn text(text: &str) -> String {
    let mut out = Vec::with_capacity(text.len() + 2);
    put_string(&mut out, text);
    String::from_utf8(out).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use crate::base::id::{ClientId, NodeSession, ShardId};

    fn read(text: Vec<u8>) -> Value {
        serde_json::from_slice(&text).unwrap()
    }

    fn data(message: ServerEvent<'_>) -> Value {
        serde_json::from_str(read(message.write())["data"].as_str().unwrap()).unwrap()
    }

    #[test]
    fn data_is_a_string_where_clients_expect_one() {
        assert_eq!(data(ServerEvent::Established("1.2")), json!({"socket_id": "1.2", "activity_timeout": 120}));
        let member = Member { user: "a\"b".into(), info: Some(r#"{"n":1}"#.into()) };
        assert_eq!(data(ServerEvent::Added("presence-a", &member)), json!({"user_id": "a\"b", "user_info": {"n": 1}}));
        assert_eq!(data(ServerEvent::Removed("presence-a", &member)), json!({"user_id": "a\"b"}));
        let mut members = PresenceSet::default();
        members.enter(ClientId { life: NodeSession(1), shard: ShardId(0), serial: 1 }, Arc::new(member));
        members.enter(
            ClientId { life: NodeSession(1), shard: ShardId(0), serial: 2 },
            Arc::new(Member { user: "c".into(), info: None }),
        );
        let wanted = json!({"presence": {"ids": ["a\"b", "c"], "hash": {"a\"b": {"n": 1}, "c": {}}, "count": 2}});
        assert_eq!(data(ServerEvent::Joined("presence-a", &members)), wanted);
        assert_eq!(data(ServerEvent::Subscribed("a")), json!({}));
    }

    #[test]
    fn event_data_is_copied_verbatim() {
        let written = channel_event("client-a", "presence-a", r#"{"a":  1}"#, Some("7"));
        assert_eq!(
            String::from_utf8(written).unwrap(),
            r#"{"event":"client-a","channel":"presence-a","data":{"a":  1},"user_id":"7"}"#
        );
        assert_eq!(
            read(channel_event("e\n", "a", "\"x\"", None)),
            json!({"event": "e\n", "channel": "a", "data": "x"})
        );
    }

    #[test]
    fn errors_include_their_reason() {
        let refused = read(ServerEvent::Refused("private-a", "AuthError", "no", 401).write());
        assert_eq!(refused["data"], json!({"type": "AuthError", "error": "no", "status": 401}));
        assert_eq!(read(ServerEvent::Error(None, "x").write())["data"], json!({"code": null, "message": "x"}));
    }
}
