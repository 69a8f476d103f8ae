//! The wire format of axon, and its mapping to messages.
//!
//! A message is the byte `0x10` plus the number of arguments, and then each argument after its length in four bytes. An argument is
//! `s:` and a string, `j:` and JSON, or else a buffer.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::frame::{Fault, OpCode};
use super::json::put_string;
use super::message::Kind;
use super::object::Message;
use super::value;

const VERSION: u8 = 0x10;
const ARGUMENTS_MAX: usize = 15;
/// The event name of a message whose text is a JSON array of arguments.
const ARGUMENTS_NAME: &str = "axon.args";
/// Room for the type prefixes and the id of a message of the largest size.
const OVERHEAD_BYTES: usize = 256;

pub(crate) const NOT_AXON: Fault = Fault::protocol("the input is not an axon message");
const NO_ID: Fault = Fault::protocol("the last argument is not the id of a request");

/// Consumes the next message and returns its arguments, or `None` if it is incomplete. Each length is checked when it arrives.
pub(crate) fn next<'a>(input: &mut &'a [u8], message_bytes_max: usize) -> Result<Option<Vec<&'a [u8]>>, Fault> {
    let Some((first, mut rest)) = input.split_first() else { return Ok(None) };
    if first & 0xF0 != VERSION {
        return Err(NOT_AXON);
    }
    let (mut arguments, mut left) = (Vec::new(), message_bytes_max.saturating_add(OVERHEAD_BYTES));
    for _ in 0..first & 0x0F {
        let Some((length, after)) = rest.split_first_chunk() else { return Ok(None) };
        let length = u32::from_be_bytes(*length) as usize;
        left = left.checked_sub(length).ok_or(Fault::TOO_BIG)?;
        let Some((argument, after)) = after.split_at_checked(length) else { return Ok(None) };
        arguments.push(argument);
        rest = after;
    }
    *input = rest;
    Ok(Some(arguments))
}

/// What an axon message is published as.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) kind: Kind,
    pub(crate) payload: Bytes,
    pub(crate) name: Option<&'static str>,
}

/// Where the reply to a request goes. A `rep` socket gets it as the request's id, and returns it unchanged.
#[derive(Deserialize, Serialize)]
struct ReturnAddress<'a> {
    origin: &'a str,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    id: Option<&'a RawValue>,
}

fn text(bytes: &[u8]) -> Result<&str, Fault> {
    std::str::from_utf8(bytes).map_err(|_| Fault::NOT_UTF8)
}

fn put_array(out: &mut BytesMut, arguments: &[&[u8]]) -> Result<(), Fault> {
    out.put_u8(b'[');
    for (index, argument) in arguments.iter().enumerate() {
        out.put_slice(if index > 0 { b"," } else { b"" });
        match argument {
            [b's', b':', string @ ..] => put_string(out, text(string)?),
            [b'j', b':', json @ ..] => {
                let json: &RawValue =
                    serde_json::from_slice(json).map_err(|_| Fault::invalid_data("an argument is not valid JSON"))?;
                out.put_slice(json.get().as_bytes());
            }
            buffer => value::put_binary(out, buffer),
        }
    }
    out.put_u8(b']');
    Ok(())
}

impl Outgoing {
    /// A message of a `pub` or `push` socket.
    pub(crate) fn message(arguments: &[&[u8]]) -> Result<Self, Fault> {
        let mut payload = BytesMut::new();
        let (kind, name) = match arguments {
            [[b's', b':', string @ ..]] => {
                payload.put_slice(text(string)?.as_bytes());
                (Kind::Text, None)
            }
            [buffer] if !buffer.starts_with(b"j:") => {
                payload.put_slice(buffer);
                (Kind::Binary, None)
            }
            _ => {
                put_array(&mut payload, arguments)?;
                (Kind::Text, Some(ARGUMENTS_NAME))
            }
        };
        Ok(Outgoing { kind, payload: payload.freeze(), name })
    }

    /// A message of a `req` socket.
    pub(crate) fn request(arguments: &[&[u8]]) -> Result<Self, Fault> {
        let [arguments @ .., [b's', b':', id @ ..]] = arguments else { return Err(NO_ID) };
        let mut payload = BytesMut::from(r#"{"type":"request","id":"#);
        put_string(&mut payload, text(id)?);
        Outgoing::envelope(payload, arguments)
    }

    /// A message of a `rep` socket.
    pub(crate) fn reply(arguments: &[&[u8]]) -> Result<Self, Fault> {
        let [arguments @ .., [b's', b':', address @ ..]] = arguments else { return Err(NO_ID) };
        let ReturnAddress { origin, id } = serde_json::from_slice(address).map_err(|_| NO_ID)?;
        let mut payload = BytesMut::from(r#"{"type":"reply","origin":"#);
        put_string(&mut payload, origin);
        if let Some(id) = id {
            payload.put_slice(br#","id":"#);
            payload.put_slice(id.get().as_bytes());
        }
        Outgoing::envelope(payload, arguments)
    }

    fn envelope(mut payload: BytesMut, arguments: &[&[u8]]) -> Result<Self, Fault> {
        payload.put_slice(br#","args":"#);
        put_array(&mut payload, arguments)?;
        payload.put_u8(b'}');
        Ok(Outgoing { kind: Kind::Text, payload: payload.freeze(), name: None })
    }
}

fn put_argument(out: &mut BytesMut, prefix: &[u8], bytes: &[u8]) {
    out.put_u32((prefix.len() + bytes.len()) as u32);
    out.put_slice(prefix);
    out.put_slice(bytes);
}

/// Appends a message with these values, and `id` as its last argument. They must fit.
fn put_values(out: &mut BytesMut, values: &[&RawValue], id: Option<&str>) {
    out.put_u8(VERSION + (values.len() + usize::from(id.is_some())) as u8);
    for value in values {
        match (serde_json::from_str::<String>(value.get()), value::as_binary(value)) {
            (Ok(string), _) => put_argument(out, b"s:", string.as_bytes()),
            (_, Some(bytes)) => put_buffer(out, &bytes),
            _ => put_argument(out, b"j:", value.get().as_bytes()),
        }
    }
    if let Some(id) = id {
        put_argument(out, b"s:", id.as_bytes());
    }
}

/// axon would take a buffer that starts like JSON for JSON, and throw if it is not. It gets such a buffer as an object instead.
fn put_buffer(out: &mut BytesMut, bytes: &[u8]) {
    if !bytes.starts_with(b"j:") && !bytes.starts_with(b"s:") {
        return put_argument(out, b"", bytes);
    }
    let mut object = BytesMut::new();
    value::put_binary(&mut object, bytes);
    put_argument(out, b"j:", &object);
}

fn array(json: &[u8], length_max: usize) -> Option<Vec<&RawValue>> {
    // Counted first, so that a long array allocates nothing.
    let length = serde_json::from_slice::<Vec<serde::de::IgnoredAny>>(json).ok()?.len();
    (length <= length_max).then(|| serde_json::from_slice(json).ok()).flatten()
}

/// Appends a message for a `sub` or `pull` socket.
pub(crate) fn put_message(out: &mut BytesMut, message: &Message) {
    let payload = message.body.payload;
    if let Some(values) = (message.meta.name == Some(ARGUMENTS_NAME)).then(|| array(payload, ARGUMENTS_MAX)).flatten() {
        return put_values(out, &values, None);
    }
    out.put_u8(VERSION + 1);
    if message.body.opcode == OpCode::Binary { put_buffer(out, payload) } else { put_argument(out, b"s:", payload) }
}

/// Appends a request for a `rep` socket, or a reply for a `req` socket. A reply without the request's `id` is dropped.
pub(crate) fn put_envelope(out: &mut BytesMut, payload: &[u8]) {
    #[derive(Deserialize)]
    struct Envelope<'a> {
        r#type: String,
        origin: String,
        #[serde(borrow)]
        id: Option<&'a RawValue>,
        args: Option<&'a RawValue>,
        data: Option<&'a RawValue>,
    }
    let Ok(Envelope { r#type, origin, id, args, data }) = serde_json::from_slice(payload) else { return };
    let id = match r#type.as_str() {
        "request" => serde_json::to_string(&ReturnAddress { origin: &origin, id }).ok(),
        _ => id.and_then(|id| serde_json::from_str(id.get()).ok()),
    };
    let values = args.and_then(|args| array(args.get().as_bytes(), ARGUMENTS_MAX - 1));
    if let Some(id) = id {
        put_values(out, &values.unwrap_or_else(|| args.or(data).into_iter().collect()), Some(&id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::meta::MetaRef;
    use crate::codec::object;

    fn encode(arguments: &[&[u8]]) -> Vec<u8> {
        let mut out = BytesMut::from(&[VERSION + arguments.len() as u8][..]);
        for argument in arguments {
            put_argument(&mut out, b"", argument);
        }
        out.to_vec()
    }

    fn delivered(Outgoing { kind, payload, name }: Outgoing) -> Vec<u8> {
        let mut frames = BytesMut::new();
        let mut out = BytesMut::new();
        MetaRef { user: None, name }.encode(&mut frames, kind.opcode(), &payload);
        for message in object::messages(&frames, None, 0) {
            put_message(&mut out, &message);
        }
        out.to_vec()
    }

    #[test]
    fn a_message_is_found_only_when_it_is_complete() {
        let bytes = b"\x11\0\0\0\x04s:hi";
        for end in 0..bytes.len() {
            assert_eq!(next(&mut &bytes[..end], 10), Ok(None));
        }
        assert_eq!(next(&mut &bytes[..], 10), Ok(Some(vec![&b"s:hi"[..]])));
        assert_eq!(next(&mut &b"\x11\0\0\x02\0"[..], 10), Err(Fault::TOO_BIG));
        assert_eq!(next(&mut &b"GET /"[..], 10), Err(NOT_AXON));
    }

    #[test]
    fn arguments_arrive_as_they_were_sent() {
        let lists: [&[&[u8]]; 5] =
            [&[b"s:hi"], &[b"\xFF"], &[b"j:1"], &[], &[b"s:\"", b"j:{\"a\":[]}", b"\0", b"j:null"]];
        for arguments in lists {
            assert_eq!(delivered(Outgoing::message(arguments).unwrap()), encode(arguments), "{arguments:?}");
        }
    }

    #[test]
    fn a_binary_message_is_never_mistaken_for_json() {
        let binary = Outgoing { kind: Kind::Binary, payload: "j:{".into(), name: None };
        assert_eq!(delivered(binary), encode(&[br#"j:{"base64":true,"data":"ajp7"}"#]));
    }

    #[test]
    fn a_reply_returns_to_the_origin_with_the_id_of_its_request() {
        let request = Outgoing::request(&[b"j:1", b"s:7:0"]).unwrap();
        assert_eq!(request.payload, r#"{"type":"request","id":"7:0","args":[1]}"#);
        let mut at_worker = BytesMut::new();
        put_envelope(&mut at_worker, br#"{"origin":"ab","type":"request","id":"7:0","args":[1]}"#);
        let id = next(&mut &at_worker[..], 100).unwrap().unwrap()[1];
        let reply = Outgoing::reply(&[b"s:ok", id]).unwrap();
        assert_eq!(reply.payload, r#"{"type":"reply","origin":"ab","id":"7:0","args":["ok"]}"#);
        let mut at_client = BytesMut::new();
        put_envelope(&mut at_client, &reply.payload);
        assert_eq!(at_client, encode(&[b"s:ok", b"s:7:0"]));
    }
}
