//! What clients are told: one JSON object in each text message.

use serde::Serialize;

use crate::model::presence::{Crowd, Member};

/// After so many seconds in which nothing came, a client asks whether anybody is there.
const ACTIVITY_TIMEOUT_SECS: u64 = 120;

/// A message to a client.
#[derive(Clone, Copy, Debug)]
pub enum Told<'a> {
    /// The first one: the connection has this name.
    Established(&'a str),
    /// Somebody is there.
    Pong,
    /// The client listens to a public or private channel.
    Subscribed(&'a str),
    /// The client listens to a presence channel, and these are there.
    Joined(&'a str, &'a Crowd),
    /// The client may not listen to a channel: what kind of error that is, why, and the status that HTTP has for it.
    Refused(&'a str, &'static str, &'a str, u16),
    /// A user has come to a channel.
    Added(&'a str, &'a Member),
    /// A user has gone from a channel.
    Removed(&'a str, &'a Member),
    /// The backend's word about the user was right; what it said about it.
    SignedIn(&'a str),
    /// The channel keeps its last event, and there has been none.
    CacheMiss(&'a str),
    /// Something that the client said was wrong.
    Error(Option<u16>, &'a str),
}

impl Told<'_> {
    /// The message's text.
    pub fn write(self) -> Vec<u8> {
        match self {
            Told::Established(id) => {
                let data = format!(r#"{{"socket_id":{},"activity_timeout":{ACTIVITY_TIMEOUT_SECS}}}"#, text(id));
                event("pusher:connection_established", None, &text(&data))
            }
            Told::Pong => event("pusher:pong", None, "{}"),
            Told::Subscribed(channel) => event("pusher_internal:subscription_succeeded", Some(channel), r#""{}""#),
            Told::Joined(channel, crowd) => {
                event("pusher_internal:subscription_succeeded", Some(channel), &text(&presence(crowd)))
            }
            Told::Refused(channel, kind, why, status) => {
                let data = format!(r#"{{"type":{},"error":{},"status":{status}}}"#, text(kind), text(why));
                event("pusher:subscription_error", Some(channel), &data)
            }
            Told::Added(channel, Member { user, info }) => {
                let info = info.as_deref().unwrap_or("{}");
                let data = format!(r#"{{"user_id":{},"user_info":{info}}}"#, text(user));
                event("pusher_internal:member_added", Some(channel), &text(&data))
            }
            Told::Removed(channel, Member { user, .. }) => {
                let data = format!(r#"{{"user_id":{}}}"#, text(user));
                event("pusher_internal:member_removed", Some(channel), &text(&data))
            }
            Told::SignedIn(user_data) => {
                event("pusher:signin_success", None, &format!(r#"{{"user_data":{}}}"#, text(user_data)))
            }
            Told::CacheMiss(channel) => event("pusher:cache_miss", Some(channel), "{}"),
            Told::Error(code, why) => {
                let code = code.map_or("null".to_owned(), |code| code.to_string());
                event("pusher:error", None, &format!(r#"{{"code":{code},"message":{}}}"#, text(why)))
            }
        }
    }
}

/// An event on a channel. `data` is JSON and goes on as it came; `user` is who sent it, on a presence channel.
pub fn channel_event(name: &str, channel: &str, data: &str, user: Option<&str>) -> Vec<u8> {
    let mut written = event(name, Some(channel), data);
    if let Some(user) = user {
        written.pop();
        written.extend_from_slice(b",\"user_id\":");
        put_text(&mut written, user);
        written.push(b'}');
    }
    written
}

fn event(name: &str, channel: Option<&str>, data: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(48 + name.len() + channel.map_or(0, str::len) + data.len());
    out.extend_from_slice(b"{\"event\":");
    put_text(&mut out, name);
    if let Some(channel) = channel {
        out.extend_from_slice(b",\"channel\":");
        put_text(&mut out, channel);
    }
    out.extend_from_slice(b",\"data\":");
    out.extend_from_slice(data.as_bytes());
    out.push(b'}');
    out
}

/// `{"presence":{"ids":[…],"hash":{id:info},"count":n}}`.
fn presence(crowd: &Crowd) -> String {
    let (mut ids, mut hash) = (String::new(), String::new());
    for Member { user, info } in crowd.users() {
        let (comma, id) = (if ids.is_empty() { "" } else { "," }, text(user));
        ids.extend([comma, &id]);
        hash.extend([comma, &id, ":", info.as_deref().unwrap_or("{}")]);
    }
    format!(r#"{{"presence":{{"ids":[{ids}],"hash":{{{hash}}},"count":{}}}}}"#, crowd.user_count())
}

/// A text as JSON writes it.
fn text(text: &str) -> String {
    let mut out = Vec::with_capacity(text.len() + 2);
    put_text(&mut out, text);
    String::from_utf8(out).unwrap_or_default()
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    // Into memory, so that nothing can go wrong.
    let _ = text.serialize(&mut serde_json::Serializer::new(out));
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use crate::base::id::{ClientId, Life, ShardId};

    fn read(text: Vec<u8>) -> Value {
        serde_json::from_slice(&text).unwrap()
    }

    fn data(told: Told<'_>) -> Value {
        serde_json::from_str(read(told.write())["data"].as_str().unwrap()).unwrap()
    }

    #[test]
    fn data_that_clients_expect_as_text_is_text() {
        assert_eq!(data(Told::Established("1.2")), json!({"socket_id": "1.2", "activity_timeout": 120}));
        let member = Member { user: "a\"b".into(), info: Some(r#"{"n":1}"#.into()) };
        assert_eq!(data(Told::Added("presence-a", &member)), json!({"user_id": "a\"b", "user_info": {"n": 1}}));
        assert_eq!(data(Told::Removed("presence-a", &member)), json!({"user_id": "a\"b"}));
        let mut crowd = Crowd::default();
        crowd.enter(ClientId { life: Life(1), shard: ShardId(0), serial: 1 }, Arc::new(member));
        crowd.enter(
            ClientId { life: Life(1), shard: ShardId(0), serial: 2 },
            Arc::new(Member { user: "c".into(), info: None }),
        );
        let wanted = json!({"presence": {"ids": ["a\"b", "c"], "hash": {"a\"b": {"n": 1}, "c": {}}, "count": 2}});
        assert_eq!(data(Told::Joined("presence-a", &crowd)), wanted);
        assert_eq!(data(Told::Subscribed("a")), json!({}));
    }

    #[test]
    fn an_event_goes_on_as_it_came() {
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
    fn an_error_says_what_is_wrong() {
        let refused = read(Told::Refused("private-a", "AuthError", "no", 401).write());
        assert_eq!(refused["data"], json!({"type": "AuthError", "error": "no", "status": 401}));
        assert_eq!(read(Told::Error(None, "x").write())["data"], json!({"code": null, "message": "x"}));
    }
}
