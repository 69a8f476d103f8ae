//! The packets of SocketCluster's protocol, version 2, with its default JSON codec.

use bytes::{BufMut, Bytes, BytesMut};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::frame::{self, Fault, OpCode};
use super::json::put_string;
use super::message::Kind;
use super::object::Message;
use super::value;

/// The most packets in one frame.
const PACKETS_MAX: usize = 256;
const INVALID: Fault = Fault::protocol("the frame is not a SocketCluster packet or a list of at most 256");

/// A packet of a client.
#[derive(Deserialize, Debug)]
pub(crate) struct Packet<'a> {
    /// Absent in a response, which the server never asks for.
    pub(crate) event: Option<String>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    /// Present if the client wants a response.
    pub(crate) cid: Option<u64>,
}

/// The fields of `data` in the events that the protocol defines.
#[derive(Default, Deserialize)]
pub(crate) struct Fields<'a> {
    pub(crate) channel: Option<String>,
    #[serde(borrow)]
    pub(crate) data: Option<&'a RawValue>,
    #[serde(rename = "authToken")]
    pub(crate) auth_token: Option<String>,
}

/// Parses a text frame. An empty one is a pong.
pub(crate) fn parse(frame: &[u8]) -> Result<Vec<Packet<'_>>, Fault> {
    let packets = match frame.trim_ascii_start() {
        [] => Ok(Vec::new()),
        // Counted first, so that a long list allocates nothing.
        [b'[', ..] => match serde_json::from_slice::<Vec<serde::de::IgnoredAny>>(frame) {
            Ok(list) if list.len() <= PACKETS_MAX => serde_json::from_slice(frame),
            _ => return Err(INVALID),
        },
        _ => serde_json::from_slice(frame).map(|packet| vec![packet]),
    };
    packets.map_err(|_| INVALID)
}

impl<'a> Packet<'a> {
    pub(crate) fn data(&self) -> Option<&'a RawValue> {
        self.data
    }

    /// All fields are missing if `data` is not such an object.
    pub(crate) fn fields(&self) -> Fields<'a> {
        self.data.and_then(|data| serde_json::from_str(data.get()).ok()).unwrap_or_default()
    }

    pub(crate) fn string(&self) -> Option<String> {
        serde_json::from_str(self.data?.get()).ok()
    }
}

/// The message for a value.
pub(crate) fn payload(data: Option<&RawValue>) -> (Kind, Bytes) {
    match data.and_then(value::as_binary) {
        Some(bytes) => (Kind::Binary, bytes.into()),
        None => (Kind::Text, Bytes::copy_from_slice(data.map_or("null", RawValue::get).as_bytes())),
    }
}

/// The request for `invoke`.
pub(crate) fn request(data: Option<&RawValue>) -> Bytes {
    format!(r#"{{"type":"request","data":{}}}"#, data.map_or("null", RawValue::get)).into()
}

/// Appends the frame of a `#publish` event.
pub(crate) fn put_message(out: &mut BytesMut, channel: &str, message: &Message) {
    let (payload, mut packet) = (message.body.payload, BytesMut::from(r##"{"event":"#publish","data":{"channel":"##));
    put_string(&mut packet, channel);
    packet.put_slice(br#","data":"#);
    match serde_json::from_slice::<&RawValue>(payload) {
        _ if message.body.opcode == OpCode::Binary => value::put_binary(&mut packet, payload),
        Ok(json) => packet.put_slice(json.get().as_bytes()),
        Err(_) => put_string(&mut packet, &String::from_utf8_lossy(payload)),
    }
    packet.put_slice(b"}}");
    frame::encode(out, OpCode::Text, &packet);
}

pub(crate) fn error(name: &str, message: &str) -> Value {
    json!({"name": name, "message": message})
}

/// The response to `invoke`: the `error` or the `data` of a worker's reply.
pub(crate) fn response(id: &RawValue, reply: &[u8]) -> String {
    #[derive(Default, Deserialize)]
    struct Reply<'a> {
        #[serde(borrow)]
        data: Option<&'a RawValue>,
        error: Option<&'a RawValue>,
    }
    match serde_json::from_slice(reply).unwrap_or_default() {
        Reply { error: Some(error), .. } => format!(r#"{{"rid":{id},"error":{error}}}"#),
        Reply { data: Some(data), .. } => format!(r#"{{"rid":{id},"data":{data}}}"#),
        Reply { .. } => format!(r#"{{"rid":{id}}}"#),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::object;

    #[test]
    fn a_frame_is_a_packet_or_a_limited_list_of_them() {
        let count = |frame: &str| parse(frame.as_bytes()).map(|packets| packets.len());
        assert_eq!(["", r#"{"event":"a"}"#, r#"[{"event":"a","cid":1},{"rid":1}]"#].map(count), [Ok(0), Ok(1), Ok(2)]);
        let long = format!("[{}{{}}]", "{},".repeat(PACKETS_MAX));
        assert_eq!(["#1", r#"{"cid":"x"}"#, "[1]", &long].map(count), [Err(INVALID); 4]);
    }

    #[test]
    fn text_that_is_not_json_cannot_change_the_packet() {
        for (text, data) in
            [(r#"{"a":1}"#, json!({"a": 1})), (r#"1},"event":{"#, json!(r#"1},"event":{"#)), ("", json!(""))]
        {
            let frames = frame::text_frame(text.as_bytes());
            let mut out = BytesMut::new();
            for message in object::messages(&frames, None, 0) {
                put_message(&mut out, "room", &message);
            }
            let packet: Value = serde_json::from_slice(frame::own(&out).next().unwrap().1).unwrap();
            assert_eq!(packet, json!({"event": "#publish", "data": {"channel": "room", "data": data}}));
        }
    }
}
