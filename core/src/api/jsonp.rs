//! JSONP: a response as a script that calls a function of the page.

use bytes::{Bytes, BytesMut};

use super::Response;
use super::problem::Problem;
use crate::codec::events::escape_line_separators;
use crate::codec::http::Query;

pub(crate) const CONTENT_TYPE: &str = "application/javascript; charset=utf-8";
const CALLBACK_BYTES_MAX: usize = 64;

/// Reads the callback's name from this parameter. Only a function name is accepted, because anything else would allow code injection.
pub(crate) fn callback(query: Query<'_>, parameter: &str) -> Result<Box<str>, Problem> {
    let is_name = |name: &str| {
        (1..=CALLBACK_BYTES_MAX).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | b'.'))
    };
    query.first(parameter).filter(|name| is_name(name)).map(Box::from).ok_or_else(|| {
        Problem::bad_request(format!(
            "The parameter \"{parameter}\" must have 1 to {CALLBACK_BYTES_MAX} of the characters A-Z a-z 0-9 _ $ and the dot."
        ))
    })
}

/// The parts of a script that passes a JSON body to the callback. The body is only copied if it needs escapes.
pub(crate) fn wrap(callback: &str, json: &Bytes) -> [Bytes; 3] {
    let has_separator =
        ["\u{2028}", "\u{2029}"].iter().any(|separator| memchr::memmem::find(json, separator.as_bytes()).is_some());
    let escaped = has_separator.then(|| {
        let mut escaped = BytesMut::from(&json[..]);
        escape_line_separators(&mut escaped, 0);
        escaped.freeze()
    });
    // The comment keeps the response from starting with bytes that the requester has chosen.
    [format!("/**/{callback}(").into(), escaped.unwrap_or_else(|| json.clone()), Bytes::from_static(b");")]
}

impl Response {
    /// Adds the headers of a script that is loaded with GET.
    pub(crate) fn as_script(&self) -> Response {
        let fields = vec![("Cache-Control", "no-store".into()), ("X-Content-Type-Options", "nosniff".into())];
        Response { fields, ..self.clone() }
    }
}
