//! Translates gRPC calls into the equivalent REST requests, and translates the responses back. A call therefore passes the same checks and
//! has the same effect as the REST request.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use super::options::opt::WAIT_MAX;
use super::problem::{Problem, malformed};
use super::{ErrorBody, Response};
use crate::base::error_code::ErrorCode;
use crate::codec::frame::{CloseCode, Fault};
use crate::codec::grpc::messages::{Data, HealthRequest, HealthResponse, Message, Receipt, Subscription};
use crate::codec::grpc::{self, ACCEPT_ENCODING, Status, Variant, reflection};
use crate::codec::http::{FieldName, Fields, RequestHead};
use crate::codec::message::Kind;
use crate::model::name::ChannelRef;
use crate::settings::Config;

pub(crate) const PROTO_PATH: &str = "/relay.proto";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Method {
    Publish,
    Ask,
    Subscribe,
    Join,
    Health,
    Reflection,
    Unknown,
    /// Any known method, called with `application/grpc` over HTTP/1.
    WithoutHttp2,
    /// Any known method, called with a content type such as `application/grpc+json`.
    WithOtherCodec,
}

impl Method {
    pub(crate) fn of(path: &str) -> Self {
        match path {
            "/wrs.v1.Relay/Publish" => Method::Publish,
            "/wrs.v1.Relay/Ask" => Method::Ask,
            "/wrs.v1.Relay/Subscribe" => Method::Subscribe,
            "/wrs.v1.Relay/Join" => Method::Join,
            "/grpc.health.v1.Health/Check" => Method::Health,
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
            | "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo" => Method::Reflection,
            _ => Method::Unknown,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Call {
    pub(crate) variant: Variant,
    pub(crate) method: Method,
}

fn unimplemented(detail: &'static str) -> Problem {
    Problem::new(StatusCode::NOT_IMPLEMENTED, detail).coded(ErrorCode::Unimplemented)
}

/// The error for a request that cannot be decoded. `limit` is its maximum size in bytes.
fn decode_error(fault: Fault, limit: usize) -> Problem {
    match fault.code {
        CloseCode::TOO_BIG => {
            let detail = format!("The request is too large. The limit is {limit} bytes, including all fields.");
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail)
        }
        CloseCode::UNSUPPORTED => unimplemented("Compressed messages are not supported."),
        _ => malformed("The request body must be exactly one valid gRPC message."),
    }
}

pub(crate) fn missing_data() -> Problem {
    malformed("The message needs \"text\" or \"binary\".")
}

/// Reads `grpc-timeout`: at most eight digits and a unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3_600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(digits.parse().ok()?)
}

/// A parameter whose value is a list.
fn parameter(name: &str, values: &[String]) -> Result<String, Problem> {
    if values.iter().any(|value| value.contains(',')) {
        return Err(malformed(format!("An entry of \"{name}\" contains a comma. Use one entry per channel.")));
    }
    Ok(format!("{name}={}", utf8_percent_encode(&values.join(","), NON_ALPHANUMERIC)))
}

/// A REST request before it is combined with the call's head.
struct Rewrite {
    method: http::Method,
    path: String,
    parameters: Vec<String>,
    content_type: &'static str,
    /// The message, without its data.
    message: Message,
    body: Bytes,
}

impl Rewrite {
    fn get(path: &str, parameters: Vec<String>) -> Self {
        let (message, body) = Default::default();
        Rewrite { method: http::Method::GET, path: path.to_owned(), parameters, content_type: "", message, body }
    }

    fn post(resource: &str, mut message: Message, config: &Config) -> Result<Self, Problem> {
        let channel = ChannelRef::parse(&message.channel, config.id_length)?.label(config.id_length);
        let (kind, body) = message.take_payload().ok_or_else(missing_data)?;
        if body.len() > config.message_bytes_max {
            return Err(Problem::message_too_large(config.message_bytes_max));
        }
        let content_type = if kind == Kind::Binary { "application/octet-stream" } else { "text/plain" };
        let (method, path) = (http::Method::POST, format!("/channels/{channel}/{resource}"));
        Ok(Rewrite { method, path, parameters: Vec::new(), content_type, message, body })
    }
}

impl Call {
    /// Returns `None` unless the request has the method and the content type of a call.
    pub(crate) fn of(head: &RequestHead) -> Option<Self> {
        Self::new(&head.method, head.target.path(), head.version, &head.headers)
    }

    /// Like `of`, for an HTTP/2 request whose head has not been checked yet. This lets its refusal have a gRPC status.
    pub(crate) fn of_unchecked(head: &http::request::Parts) -> Option<Self> {
        Self::new(&head.method, head.uri.path(), http::Version::HTTP_2, &head.headers)
    }

    fn new(method: &http::Method, path: &str, version: http::Version, headers: &impl Fields) -> Option<Self> {
        let (variant, is_proto) = Variant::of(headers.first(FieldName::ContentType)?)?;
        // Without HTTP/2 there are no trailers.
        let is_possible = variant != Variant::Native || version == http::Version::HTTP_2;
        let called = match Method::of(path) {
            called if is_possible && is_proto => called,
            Method::Unknown => return None,
            _ if is_proto => Method::WithoutHttp2,
            _ => Method::WithOtherCodec,
        };
        (method == http::Method::POST).then_some(Call { variant, method: called })
    }

    /// Refuses a call that cannot be served, regardless of its body.
    pub(crate) fn check(self) -> Result<(), Problem> {
        match self.method {
            Method::WithoutHttp2 => Err(unimplemented("gRPC needs HTTP/2, also between a proxy and this server.")),
            Method::WithOtherCodec => Err(unimplemented("Messages must be Protocol Buffers.")),
            _ => Ok(()),
        }
    }

    /// Whether the call is handled while its request is still arriving.
    pub(crate) fn is_duplex(self) -> bool {
        self.variant == Variant::Native
            && matches!(self.method, Method::Join | Method::Reflection | Method::Unknown | Method::WithOtherCodec)
    }

    pub(crate) fn body_bytes_max(self, config: &Config) -> usize {
        self.variant.body_bytes_max(self.frame_bytes_max(config))
    }

    fn frame_bytes_max(self, config: &Config) -> usize {
        match self.method {
            Method::Publish | Method::Ask => grpc::frame_bytes_max(config.message_bytes_max),
            _ => config.header_bytes_max,
        }
    }

    /// Returns the head and the body of the REST request.
    pub(crate) fn translate(
        self,
        head: &RequestHead,
        body: &[u8],
        config: &Config,
    ) -> Result<(RequestHead, Bytes), Problem> {
        let Rewrite { method, path, mut parameters, content_type, message, body } = self.rewrite(head, body, config)?;
        // Only credentials are passed on, so that the query cannot change the call.
        let credentials = head.target.query().raw().split('&');
        parameters.extend(
            credentials.filter(|pair| pair.starts_with("token=") || pair.starts_with("auth=")).map(str::to_owned),
        );
        let fields = [
            ("content-type", content_type),
            ("content-encoding", ""),
            ("last-event-id", ""),
            ("idempotency-key", &message.key),
            ("wrs-name", &message.name),
            ("wrs-user", &message.user),
        ];
        let head = head.rewritten(method, &format!("{path}?{}", parameters.join("&")), &fields);
        Ok((head.map_err(|_| malformed("\"name\", \"key\" and \"user\" must not contain control characters."))?, body))
    }

    fn rewrite(self, head: &RequestHead, body: &[u8], config: &Config) -> Result<Rewrite, Problem> {
        let (variant, limit) = (self.variant, self.frame_bytes_max(config));
        let problem = |fault| decode_error(fault, limit);
        match self.method {
            Method::Publish => Rewrite::post("messages", variant.decode(body, limit).map_err(problem)?, config),
            Method::Ask => {
                let mut request = Rewrite::post("requests", variant.decode(body, limit).map_err(problem)?, config)?;
                let timeout = head.headers.text("grpc-timeout").as_deref().and_then(parse_timeout);
                request
                    .parameters
                    .extend(timeout.map(|timeout| format!("wait={}ms", timeout.min(WAIT_MAX).as_millis())));
                Ok(request)
            }
            Method::Subscribe => {
                let Subscription { channels, since } = variant.decode(body, limit).map_err(problem)?;
                Ok(Rewrite::get("/stream", vec![parameter("channels", &channels)?, parameter("since", &since)?]))
            }
            Method::Join if self.is_duplex() => {
                let metadata = |name: &str| head.headers.text(&format!("wrs-{name}"));
                let channel =
                    metadata("channel").ok_or_else(|| malformed("Join needs the metadata \"wrs-channel\"."))?;
                let options = ["since", "echo", "pull"].into_iter().filter_map(|name| Some((name, metadata(name)?)));
                let parameters = options.chain([("channels", channel)]).map(|(name, value)| parameter(name, &[value]));
                Ok(Rewrite::get("/stream", parameters.collect::<Result<_, _>>()?))
            }
            Method::Health => match variant.decode(body, limit).map_err(problem)? {
                HealthRequest { service } if service.is_empty() || reflection::is_service(&service) => {
                    Ok(Rewrite::get("/readyz", Vec::new()))
                }
                _ => Err(Problem::not_found("The service is unknown.").coded(ErrorCode::NotFound)),
            },
            Method::Join | Method::Reflection => Err(unimplemented("gRPC-Web has no bidirectional streams.")),
            Method::Unknown | Method::WithoutHttp2 | Method::WithOtherCodec => {
                Err(unimplemented("The method is unknown. See /relay.proto."))
            }
        }
    }

    /// Translates a complete REST response. Returns the trailers separately if they are not part of it.
    pub(crate) fn respond(self, response: &Response) -> (Response, Option<HeaderMap>) {
        let mut body = BytesMut::new();
        let status = self.put_result(&mut body, response);
        let accepted = (ACCEPT_ENCODING.0, ACCEPT_ENCODING.1.into());
        let (mut fields, mut trailers) = (vec![("Cache-Control", "no-store".into()), accepted], None);
        match self.variant {
            Variant::Native if body.is_empty() => {
                fields.extend(status.fields().map(|(name, value)| (name, value.into())))
            }
            Variant::Native => trailers = Some(status.trailers()),
            Variant::Web | Variant::WebText => self.variant.put_trailers(&mut body, &status),
        }
        (Response { fields, ..Response::body(self.variant.content_type(), body.freeze()) }, trailers)
    }

    fn put_result(self, out: &mut BytesMut, response: &Response) -> Status {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Body {
            data: ReceiptFields,
        }
        #[derive(Default, Deserialize)]
        struct ReceiptFields {
            cursor: Option<String>,
            clients: u64,
        }
        // An echo channel responds with the message, which is never typed as JSON here.
        let is_json = response.content_type.is_some_and(|content_type| content_type.contains("json"));
        let body =
            || is_json.then(|| serde_json::from_slice::<Body>(&response.body).ok()).flatten().unwrap_or_default();
        match (self.method, response.status) {
            (Method::Health, StatusCode::OK | StatusCode::SERVICE_UNAVAILABLE) => {
                self.variant.put(out, &HealthResponse::new(response.status.is_success()))
            }
            (Method::Ask, StatusCode::OK) => {
                let text = String::from_utf8_lossy(&response.body).into_owned();
                self.variant.put(out, &Message { data: Some(Data::Text(text)), ..Message::default() })
            }
            (_, StatusCode::OK) => {
                let ReceiptFields { cursor, clients } = body().data;
                self.variant.put(out, &Receipt { cursor: cursor.unwrap_or_default(), clients })
            }
            _ => {
                let ErrorBody { status, detail, code } = ErrorBody::of(response);
                return Status::of_problem(status, &detail, &code);
            }
        }
        Status::OK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_is_too_large_gets_the_limit() {
        let problem = decode_error(Fault::TOO_BIG, 100);
        assert!(problem.status == 413 && problem.detail.contains("100 bytes"), "{problem:?}");
    }

    #[test]
    fn a_timeout_has_a_unit() {
        let millis = |text| parse_timeout(text).map(|timeout| timeout.as_millis());
        assert_eq!(["9000m", "2S", "1H", "1500u"].map(millis), [9_000, 2_000, 3_600_000, 1].map(Some));
        assert_eq!(["", "5", "m", "5s", "-1S", "5é"].map(millis), [None; 6]);
    }
}
