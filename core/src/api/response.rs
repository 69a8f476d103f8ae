//! HTTP responses and their JSON bodies.

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};
use http::StatusCode;
use serde::Serialize;

use super::Cors;
use crate::codec::http::{BodyStream, Dated, FieldName, Fields, ResponseFraming, ResponseHead, ascii};
use crate::codec::json::put_string;
use crate::web::Asset;

/// The content type of JSON responses.
const JSON: &str = "application/json; charset=utf-8";
/// Responses show changing state, and some contain a token, so they must not be cached.
pub(super) const NO_STORE: Field = ("Cache-Control", Cow::Borrowed("no-store"));
/// A generous estimate of a channel object's size, in bytes.
pub(super) const CHANNEL_BYTES: usize = 224;
/// A generous estimate of a response head's size, in bytes.
const HEAD_BYTES: usize = 400;
/// A smaller body is cheaper to copy than to write with a second system call.
const SHARED_BODY_MIN: usize = 16 << 10;

/// A header's name and value.
pub(crate) type Field = (&'static str, Cow<'static, str>);

/// A response, without the headers that depend on the request and its origin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Response {
    /// The status.
    pub status: StatusCode,
    /// The body's type; `None` for no body.
    pub content_type: Option<&'static str>,
    /// Headers other than `Content-Type`, `Content-Length` and `Connection`.
    pub fields: Vec<Field>,
    /// The body.
    pub body: Bytes,
}

impl Response {
    /// 200 with a body of this content type.
    pub(crate) fn body(content_type: &'static str, body: Bytes) -> Response {
        Response { status: StatusCode::OK, content_type: Some(content_type), fields: Vec::new(), body }
    }

    /// 200 with a page or a file, or 304 if the request names its `ETag`.
    pub(crate) fn asset(asset: &Asset, headers: &impl Fields) -> Response {
        let mut response = Response::from(asset);
        let known = headers.all(FieldName::IfNoneMatch).filter_map(ascii);
        // A proxy that compresses the body makes the tag weak (RFC 9110 §8.8.3).
        let is_same = |tag: &str| tag == "*" || tag.strip_prefix("W/").unwrap_or(tag) == asset.etag;
        if known.flat_map(|list| list.split(',')).any(|tag| is_same(tag.trim())) {
            response.status = StatusCode::NOT_MODIFIED;
            response.content_type = None;
            response.body = Bytes::new();
        }
        response
    }

    /// 200 `{"message"}`.
    pub(crate) fn message(text: &str) -> Response {
        let mut body = BytesMut::with_capacity(16 + text.len());
        put_message(&mut body, text);
        body.put_u8(b'}');
        Response::json(StatusCode::OK, body)
    }

    /// 200 `{"message","data"}`, or 500 if the data cannot be serialized.
    pub(crate) fn data(text: &str, data: &impl Serialize) -> Response {
        let mut body = BytesMut::with_capacity(256);
        put_message(&mut body, text);
        body.put_slice(b",\"data\":");
        let mut writer = body.writer();
        if serde_json::to_writer(&mut writer, data).is_err() {
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            return Response { status, ..Response::message("The server could not encode the response.") };
        }
        let mut body = writer.into_inner();
        body.put_u8(b'}');
        Response::json(StatusCode::OK, body)
    }

    /// 200 with a JSON object that has further fields beside `message` and `data`.
    pub(crate) fn document(document: &impl Serialize) -> Response {
        let mut writer = BytesMut::new().writer();
        if serde_json::to_writer(&mut writer, document).is_err() {
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            return Response { status, ..Response::message("The server could not encode the response.") };
        }
        Response::json(StatusCode::OK, writer.into_inner())
    }

    /// 200 with a body that must not be cached.
    pub(crate) fn uncached(content_type: &'static str, body: Bytes) -> Response {
        Response { fields: vec![NO_STORE], ..Response::body(content_type, body) }
    }

    pub(crate) fn json(status: StatusCode, body: BytesMut) -> Response {
        Response { status, content_type: Some(JSON), fields: vec![NO_STORE], body: body.freeze() }
    }

    /// Writes the response.
    pub(crate) fn encode<'d>(&self, framing: impl Into<Dated<'d>>, cors: &Cors, out: &mut BytesMut) {
        out.reserve(HEAD_BYTES + self.body.len());
        self.put(framing.into(), cors, out);
    }

    /// Encodes the response. A large body is returned separately and not copied, so that equal responses share it.
    pub(crate) fn encode_shared(&self, dated: Dated<'_>, cors: &Cors) -> (Bytes, Option<Bytes>) {
        let mut out = BytesMut::new();
        let has_body = self.status == StatusCode::OK && self.content_type.is_some() && !dated.terms.head_only;
        if !has_body || self.body.len() < SHARED_BODY_MIN {
            self.encode(dated, cors, &mut out);
            return (out.freeze(), None);
        }
        out.reserve(HEAD_BYTES);
        self.put(Dated { terms: ResponseFraming { head_only: true, ..dated.terms }, ..dated }, cors, &mut out);
        (out.freeze(), Some(self.body.clone()))
    }

    /// Encodes a response whose body is a JSON object, with `end` in place of the closing brace. The body is not copied, so that
    /// equal responses still share it. Returns `None` for any other response.
    pub(crate) fn encode_extended(&self, dated: Dated<'_>, cors: &Cors, end: Bytes) -> Option<Vec<Bytes>> {
        let fields = self.body.slice_ref(self.body.strip_suffix(b"}").filter(|_| self.content_type == Some(JSON))?);
        let head = self.encode_head(dated, cors, fields.len() + end.len());
        Some(if dated.terms.head_only { vec![head] } else { vec![head, fields, end] })
    }

    /// Encodes the head of a response whose body of `length` bytes the caller sends.
    pub(crate) fn encode_head(&self, dated: Dated<'_>, cors: &Cors, length: usize) -> Bytes {
        let mut head = BytesMut::with_capacity(HEAD_BYTES);
        self.head(dated, cors, &mut head).header("Content-Type", self.content_type.unwrap_or(JSON)).sized(length);
        head.freeze()
    }

    #[inline]
    fn head<'o>(&self, framing: Dated<'_>, cors: &Cors, out: &'o mut BytesMut) -> ResponseHead<'o> {
        let mut head = ResponseHead::begin(out, framing, self.status);
        for (name, value) in &self.fields {
            head = head.header(name, value);
        }
        cors.put(head)
    }

    fn put(&self, framing: Dated<'_>, cors: &Cors, out: &mut BytesMut) {
        let head = self.head(framing, cors, out);
        match self.content_type {
            Some(content_type) => head.header("Content-Type", content_type).body(&self.body),
            None => head.empty(),
        }
    }
}

impl From<&Asset> for Response {
    fn from(asset: &Asset) -> Response {
        let mut response = Response::body(asset.content_type, asset.body.clone());
        response.fields.extend(asset.headers().map(|(name, value)| (name, value.to_owned().into())));
        response
    }
}

/// The node's settings that appear in a channel object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Rendering {
    /// Digits in one group of an id (`WRS_ID_LENGTH`).
    pub id_length: usize,
    /// The port that clients connect to (`WRS_PUBLIC_API_PORT`).
    pub port: u16,
}

/// Begins the response to `GET /channels`, whose body is produced as the client reads it. Call [`put_list_begin`], then
/// `put_list_channel` for each channel, and then [`put_list_end`]. Pass each piece through [`BodyStream::piece`].
pub(crate) fn begin_list<'d>(framing: impl Into<Dated<'d>>, cors: &Cors, out: &mut BytesMut) -> BodyStream {
    let head = cors.put(ResponseHead::begin(out, framing, StatusCode::OK));
    let (name, value) = NO_STORE;
    head.header(name, &value).header("Content-Type", JSON).stream()
}

/// Writes the text before the first channel.
pub(crate) fn put_list_begin(out: &mut BytesMut) {
    put_message(out, "Success: the channels.");
    out.put_slice(b",\"data\":[");
}

/// Writes the text after the last channel.
pub(crate) fn put_list_end(out: &mut BytesMut) {
    out.put_slice(b"]}");
}

/// Writes `{"message":…` without the closing brace.
pub(super) fn put_message(out: &mut BytesMut, text: &str) {
    out.put_slice(b"{\"message\":");
    put_json_text(out, text);
}

/// A JSON string.
pub(super) fn put_json_text(out: &mut BytesMut, text: &str) {
    put_string(out, text);
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    use crate::model::operator::{ClusterView, NodeView};

    #[test]
    fn a_cluster_view_is_serialized() {
        let node = NodeView { id: "1".into(), address: None, role: "leader", live: true, version: 1, applied: Some(7) };
        let (id, leader) = ("1".to_owned(), Some("1".to_owned()));
        let cluster = ClusterView { id, role: "leader", term: 1, leader, nodes: vec![node], ..ClusterView::default() };
        let body: Value = serde_json::from_slice(&Response::data("", &cluster).body).unwrap();
        let wanted = json!({"id": "1", "cluster": null, "role": "leader", "term": 1, "leader": "1", "epoch": 0,
            "committed": 0, "applied": 0, "ready": false, "disk": null, "reason": null, "version": 0, "apart": null, "links": [],
            "nodes": [{"id": "1", "address": null, "role": "leader", "live": true, "version": 1, "applied": 7}]});
        assert_eq!(body["data"], wanted);
        assert_eq!(Response::message("a\nb").body, r#"{"message":"a\nb"}"#);
    }

    #[test]
    fn a_serialization_failure_is_500() {
        let keys = std::collections::BTreeMap::from([(vec![1], 1)]);
        assert_eq!(Response::data("x", &keys).status, StatusCode::INTERNAL_SERVER_ERROR);
    }

    #[test]
    fn a_response_is_encoded_with_its_headers_and_body() {
        let framing = ResponseFraming { http_1_0: false, head_only: false, keep_alive: true };
        let mut out = BytesMut::new();
        Response::message("x").encode(framing, &Cors::Any, &mut out);
        let text = String::from_utf8(out.to_vec()).unwrap();
        assert!(text.starts_with("HTTP/1.1 200 OK\r\n"), "{text}");
        assert!(text.contains("\r\nContent-Type: application/json; charset=utf-8\r\n"), "{text}");
        assert!(text.contains("\r\nAccess-Control-Allow-Origin: *\r\n"), "{text}");
        assert!(text.ends_with("\r\nContent-Length: 15\r\n\r\n{\"message\":\"x\"}"), "{text}");
        let mut out = BytesMut::new();
        let stream = begin_list(framing, &Cors::Silent, &mut out);
        assert!(!stream.closes() && !String::from_utf8(out.to_vec()).unwrap().contains("Access-Control"));
    }
}
