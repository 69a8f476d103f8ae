//! Parses an error response, for protocols that report errors in their own format.

use bytes::Bytes;
use http::StatusCode;
use serde::Deserialize;
use serde_json::json;

use super::{Response, default_code};
use crate::codec::frame::CloseCode;

#[derive(Debug)]
pub(crate) struct ErrorBody {
    pub(crate) status: StatusCode,
    pub(crate) detail: String,
    pub(crate) code: String,
}

impl ErrorBody {
    pub(crate) fn of(response: &Response) -> Self {
        ErrorBody::parse(response.status, &response.body)
    }

    pub(crate) fn parse(status: StatusCode, body: &[u8]) -> Self {
        #[derive(Default, Deserialize)]
        struct Fields {
            detail: String,
            code: Option<String>,
        }
        let Fields { detail, code } = serde_json::from_slice(body).unwrap_or_default();
        ErrorBody { status, detail, code: code.unwrap_or_else(|| default_code(status).as_str().to_owned()) }
    }

    /// The close code for a client that cannot see the status.
    pub(crate) fn close_code(&self) -> CloseCode {
        match self.status.as_u16() {
            429 | 500.. => CloseCode::TOO_SLOW,
            status => CloseCode(4000 + status),
        }
    }

    /// The events `error` and `close` of `json://`.
    pub(crate) fn json_lines(&self) -> Bytes {
        let (status, code, message) = (self.status.as_u16(), json!(self.code), json!(self.detail));
        let error = format!(r#"{{"event":"error","status":{status},"code":{code},"message":{message}}}"#);
        format!("{error}\n{{\"event\":\"close\",\"code\":{}}}\n", self.close_code().0).into()
    }
}
