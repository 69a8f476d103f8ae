//! The messages of `relay.proto` and `health.proto`.

use bytes::Bytes;

use crate::codec::frame::OpCode;
use crate::codec::message::Kind;
use crate::codec::object;

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum Data {
    #[prost(string, tag = "2")]
    Text(String),
    #[prost(bytes = "bytes", tag = "3")]
    Binary(Bytes),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Message {
    #[prost(string, tag = "1")]
    pub(crate) channel: String,
    #[prost(oneof = "Data", tags = "2, 3")]
    pub(crate) data: Option<Data>,
    #[prost(string, tag = "4")]
    pub(crate) name: String,
    #[prost(string, tag = "5")]
    pub(crate) key: String,
    #[prost(string, tag = "6")]
    pub(crate) cursor: String,
    #[prost(uint64, tag = "7")]
    pub(crate) time: u64,
    #[prost(string, tag = "8")]
    pub(crate) user: String,
    #[prost(message, optional, tag = "9")]
    pub(crate) source: Option<Source>,
    /// The field `match`.
    #[prost(string, tag = "10")]
    pub(crate) pattern: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Source {
    #[prost(string, tag = "1")]
    channel: String,
    #[prost(string, tag = "2")]
    cursor: String,
    #[prost(uint64, tag = "3")]
    time: u64,
}

impl Message {
    pub(crate) fn delivered(channel: &str, message: &object::Message) -> Self {
        let data = match std::str::from_utf8(message.body.payload) {
            Ok(text) if message.body.opcode != OpCode::Binary => Data::Text(text.to_owned()),
            _ => Data::Binary(Bytes::copy_from_slice(message.body.payload)),
        };
        Message {
            channel: channel.to_owned(),
            data: Some(data),
            name: message.meta.name.unwrap_or_default().to_owned(),
            key: String::new(),
            pattern: String::new(),
            cursor: message.body.cursor.map(|cursor| cursor.to_string()).unwrap_or_default(),
            time: message.body.time,
            user: message.meta.user.unwrap_or_default().to_owned(),
            source: message.source().map(|source| Source {
                channel: source.channel.to_owned(),
                cursor: source.cursor.map(|cursor| cursor.to_string()).unwrap_or_default(),
                time: source.time,
            }),
        }
    }

    /// Returns `None` if neither `text` nor `binary` is set.
    pub(crate) fn take_payload(&mut self) -> Option<(Kind, Bytes)> {
        Some(match self.data.take()? {
            Data::Text(text) => (Kind::Text, text.into()),
            Data::Binary(bytes) => (Kind::Binary, bytes),
        })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Receipt {
    #[prost(string, tag = "1")]
    pub(crate) cursor: String,
    #[prost(uint64, tag = "2")]
    pub(crate) clients: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Subscription {
    #[prost(string, repeated, tag = "1")]
    pub(crate) channels: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    pub(crate) since: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Notice {
    #[prost(string, tag = "1")]
    pub(super) event: String,
    #[prost(string, tag = "2")]
    pub(super) json: String,
}

/// Exactly one field is set. That has the same encoding as the `oneof`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Event {
    #[prost(message, optional, tag = "1")]
    pub(super) message: Option<Message>,
    #[prost(message, optional, tag = "2")]
    pub(super) notice: Option<Notice>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct HealthRequest {
    #[prost(string, tag = "1")]
    pub(crate) service: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct HealthResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

impl HealthResponse {
    pub(crate) fn new(is_serving: bool) -> Self {
        HealthResponse { status: if is_serving { 1 } else { 2 } }
    }
}
