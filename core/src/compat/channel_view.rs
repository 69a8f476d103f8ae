//! The released forms of a channel in requests and responses, which have only the basic settings.

use bytes::BytesMut;

use crate::api::create::unnamed_settings;
use crate::api::problem::Problem;
use crate::api::{ChannelObject, Rendering, Response};
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;
use crate::codec::http::Query;
use crate::codec::members;
use crate::model::channel::{Channel, Properties, Retention};
use crate::model::pattern::{Pattern, Routing};

/// The known fields of a body. `auth` is read with the credentials, and is listed here only to reject a duplicate.
const MEMBERS: [&str; 5] = ["pattern", "clientLimit", "timeout", "history", "auth"];
/// The known query parameters. `auth` is not listed, because a query may have several tokens of which one is valid.
const PARAMETERS: [&str; 4] = ["pattern", "clientLimit", "timeout", "history"];

/// The requested settings of a new channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CreateChannel {
    /// The messaging pattern.
    pub pattern: Routing,
    /// The client limit, if any. It is at most 2^53.
    pub client_limit: Option<u64>,
    /// Milliseconds without a message after which it is deleted, at most 2^53; `None` for never.
    pub timeout_ms: Option<u64>,
    /// The limits of the history, if any. Each is at most 2^53.
    pub history: Option<Retention>,
}

impl CreateChannel {
    pub(super) fn of_body(body: &[u8], may_be_form: bool) -> Result<Self, Problem> {
        CreateChannel::new(&MEMBERS, &members::read(body, may_be_form, MEMBERS)?)
    }

    /// Reads the parameters of `GET /channels/create`. An empty value counts as missing, because forms send unused inputs
    /// that way.
    pub(super) fn of_query(query: Query<'_>) -> Result<Self, Problem> {
        CreateChannel::new(&PARAMETERS, &members::of_fields(query, PARAMETERS)?)
    }

    fn new(names: &[&'static str], texts: &[Option<String>]) -> Result<Self, Problem> {
        let Properties { pattern, client_limit, timeout_ms, history, .. } =
            *unnamed_settings(names, texts, usize::MAX)?;
        if pattern == Pattern::WorkQueue {
            return Err(Problem::bad_request("The pattern work-queue is not supported here."));
        }
        Ok(CreateChannel { pattern: pattern.routing(), client_limit, timeout_ms, history })
    }
}

/// The fields of a channel object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChannelView {
    /// The channel's id.
    pub id: ChannelId,
    /// The messaging pattern.
    pub pattern: Routing,
    /// The idle timeout in milliseconds, if any.
    pub timeout_ms: Option<u64>,
    /// Milliseconds left; `None` where there is no timeout.
    pub countdown_ms: Option<u64>,
    /// The maximum number of clients, if any.
    pub client_limit: Option<u64>,
    /// Clients connected now.
    pub clients: u64,
    /// The limits of the history and its latest cursor, if the channel has one.
    pub history: Option<(Retention, Option<Cursor>)>,
}

impl ChannelView {
    fn with_object<R>(&self, render: impl FnOnce(ChannelObject) -> R) -> R {
        let ChannelView { id, pattern, timeout_ms, countdown_ms, client_limit, clients, history } = *self;
        let (history, cursor) = (history.map(|(limits, _)| limits), history.and_then(|(_, cursor)| cursor));
        let channel =
            &Channel::from(Properties { timeout_ms, client_limit, history, ..Properties::new(pattern.pattern()) });
        render(ChannelObject {
            id,
            channel,
            countdown_ms,
            clients,
            cursor,
            is_closed: false,
            send_buffer_max: 0,
            tasks: None,
            size: None,
        })
    }
}

/// Writes one channel of a list, with a comma before it unless it is the first.
pub fn put_list_channel(out: &mut BytesMut, first: bool, channel: &ChannelView, rendering: Rendering) {
    channel.with_object(|object| object.put_list_item(out, first, rendering));
}

impl Response {
    /// 200 for `GET /channels/{id}`.
    pub fn channel(channel: &ChannelView, rendering: Rendering) -> Response {
        channel.with_object(|object| object.response(None, rendering))
    }

    /// 201 for a new channel.
    pub fn created(channel: &ChannelView, token: &str, rendering: Rendering) -> Response {
        channel.with_object(|object| object.response(Some(token), rendering))
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use serde_json::{Value, json};

    use super::*;
    use crate::api::{put_list_begin, put_list_end};

    const RENDERING: Rendering = Rendering { id_length: 4, port: 8080 };

    fn view() -> ChannelView {
        ChannelView {
            id: ChannelId::from_bits(0xD679_05F5, 4),
            pattern: Routing::PubSub,
            timeout_ms: Some(200),
            countdown_ms: Some(198),
            client_limit: None,
            clients: 3,
            history: None,
        }
    }

    fn shown() -> &'static str {
        r#"{"id":"D679-05F5","port":8080,"pattern":"pub-sub","timeout":200,"countdown":198,"clientLimit":-1,"clients":3}"#
    }

    #[test]
    fn a_channel_has_its_fields_in_the_documented_order() {
        let response = Response::channel(&view(), RENDERING);
        let body = String::from_utf8(response.body.to_vec()).unwrap();
        assert!(body.ends_with(&format!("\"data\":{}}}", shown())), "{body}");
        assert_eq!(response.content_type, Some("application/json; charset=utf-8"));
    }

    #[test]
    fn a_channel_with_a_history_shows_it() {
        let view = ChannelView { history: Some((Retention::default(), Cursor::parse("q8Zt1LmC-184"))), ..view() };
        let body: Value = serde_json::from_slice(&Response::channel(&view, RENDERING).body).unwrap();
        assert_eq!(body["data"]["history"], json!({"size": 100, "ttl": 300_000, "bytes": 1_048_576}));
        assert_eq!(body["data"]["cursor"], "q8Zt1LmC-184");
    }

    #[test]
    fn a_created_channel_has_a_token_and_a_location() {
        let response = Response::created(&view(), "85ee\"97e8", RENDERING);
        let body: Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!(body["token"], "85ee\"97e8");
        assert_eq!(body["data"], serde_json::from_str::<Value>(shown()).unwrap());
        assert!(body["message"].as_str().unwrap().starts_with("Success"));
        assert_eq!(response.status, StatusCode::CREATED);
        assert!(response.fields.contains(&("Location", "/channels/D679-05F5".into())));
    }

    #[test]
    fn a_list_is_one_json_document_however_long() {
        for count in 0..3 {
            let mut out = BytesMut::new();
            put_list_begin(&mut out);
            for index in 0..count {
                put_list_channel(&mut out, index == 0, &view(), RENDERING);
            }
            put_list_end(&mut out);
            let list: Value = serde_json::from_slice(&out).unwrap();
            assert_eq!(list["data"].as_array().unwrap().len(), count);
        }
    }
}
