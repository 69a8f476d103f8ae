//! An HTTP request to a server that may have failed, and its outcome.

use std::ops::Range;

use serde_json::Value;

use super::{Connection, Received, Stage, http_request};
use crate::sim::shared::connection::API_TOKEN;

/// The status of a request that has got no response.
const NO_RESPONSE: u16 = 0;
/// The status of a request whose connection was refused.
const NOT_SENT: u16 = 1;

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: Value,
    /// From sending the request until its outcome.
    pub(crate) span: Range<u64>,
}

impl Response {
    pub(crate) fn is_refused(&self) -> bool {
        matches!(self.status, NOT_SENT | 503)
    }

    /// Whether the server has failed to decide the request.
    pub(crate) fn has_failed(&self) -> bool {
        self.is_refused() || matches!(self.status, NO_RESPONSE | 504)
    }
}

/// A request that has been sent. A script can send others before it waits for the response.
pub(crate) struct Exchange<'a> {
    stage: &'a Stage,
    connection: Option<Connection<'a>>,
    sent: u64,
}

impl Exchange<'_> {
    /// Waits for at most `patience`, and disconnects.
    pub(crate) async fn response(self, patience: u64) -> Response {
        let Exchange { stage, connection, sent } = self;
        let Some(mut connection) = connection else {
            return Response { status: NOT_SENT, body: Value::Null, span: sent..sent };
        };
        let (status, body) = match connection.next(stage.now() + patience).await {
            Some(Received::Response(status, body)) => (status, body),
            _ => (NO_RESPONSE, Value::Null),
        };
        Response { status, body, span: sent..stage.now() }
    }
}

impl Stage {
    pub(crate) fn exchange(&self, server: usize, request: String) -> Exchange<'_> {
        Exchange { stage: self, sent: self.now(), connection: self.open_on(server, request) }
    }

    /// Sends a request with the API token. `line` is its method and target.
    pub(crate) fn manage(&self, server: usize, line: &str, body: &str) -> Exchange<'_> {
        self.exchange(server, http_request(line, API_TOKEN, "", body))
    }
}
