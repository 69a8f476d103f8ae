//! Interprets an HTTP response, and distinguishes those of wrs from those of a proxy.
//!
//! A proxy sends its own responses with any status, such as a 404 while wrs restarts, or an empty 200 for an unknown host. So a
//! status means what the API says only if the body or the content type is also that of wrs.

use std::time::Instant;

use serde_json::Value;
use smol::Timer;

use crate::failure::Failure;
use crate::limits::{POST_RETRY_INTERVAL, UNAVAILABLE_TIMEOUT};
use crate::stderr::remark;

/// The advice for a 401 to a request without any token.
const NO_TOKEN_SENT: &str =
    "No token was sent. Pass the server's configuration file with --config FILE, or the API token with --auth.";

/// A complete HTTP response.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Response {
    /// The status code.
    pub(crate) status: u16,
    /// The body without its framing.
    pub(crate) body: Vec<u8>,
    /// The `Content-Type` header, or an empty string.
    pub(crate) content_type: String,
    /// The `Location` header.
    pub(crate) location: Option<String>,
    /// The URL of the request.
    pub(crate) url: String,
    /// Whether the request had neither the API token nor a channel's token.
    pub(crate) is_anonymous: bool,
}

impl Response {
    /// Parses the body of a 2xx response as JSON, and prints its `warnings` on standard error.
    ///
    /// # Errors
    /// As for [`Response::json`].
    pub(crate) fn success(&self) -> Result<Value, Failure> {
        let body = self.json()?;
        for warning in body.get("warnings").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str) {
            remark(&format!("warning: {warning}"));
        }
        Ok(body)
    }

    /// Parses the body of a 2xx response as JSON.
    ///
    /// # Errors
    /// Fails with the node's reason for any other status, or if the response is not from wrs.
    pub(crate) fn json(&self) -> Result<Value, Failure> {
        if !(200..300).contains(&self.status) {
            return Err(self.refusal());
        }
        let body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        if body.get("message").or(body.get("data")).is_some() { Ok(body) } else { Err(self.foreign()) }
    }

    /// Whether the content type is `media_type`, with any parameters.
    pub(crate) fn has_type(&self, media_type: &str) -> bool {
        let essence =
            |content_type: &str| content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
        essence(&self.content_type) == essence(media_type)
    }

    /// The error body of wrs: problem details (RFC 9457) that also have a `message`. Many other servers send a `detail` alone.
    fn problem(&self) -> Option<Value> {
        let problem: Value = serde_json::from_slice(&self.body).ok()?;
        ["detail", "message"].iter().all(|field| problem.get(field).is_some_and(Value::is_string)).then_some(problem)
    }

    /// Whether an error response came from the node rather than a proxy.
    pub(crate) fn is_of_node(&self) -> bool {
        self.problem().is_some()
    }

    /// Whether a proxy has responded because it cannot reach the node. Proxies use 404 and various 5xx statuses for that.
    pub(crate) fn is_proxy_outage(&self) -> bool {
        matches!(self.status, 404 | 500..) && !self.is_of_node()
    }

    /// Whether the status is 2xx, but the body is not the JSON of wrs.
    pub(crate) fn is_foreign_success(&self) -> bool {
        (200..300).contains(&self.status) && self.json().is_err()
    }

    /// Whether the node has done nothing and may soon accept the request, as after its start or an election. Other codes are about the
    /// channel, such as that it has no recipient.
    pub(crate) fn is_temporary(&self) -> bool {
        let is_general = |problem: Value| problem.get("code").is_none_or(|code| code == "storage-unavailable");
        self.status == 503 && self.problem().is_some_and(is_general)
    }

    /// Waits before a retry and returns true, if the refusal is temporary and [`UNAVAILABLE_TIMEOUT`] has not passed since `start`.
    pub(crate) async fn wait_for_retry(&self, start: Instant) -> bool {
        let retries = self.is_temporary() && start.elapsed() < UNAVAILABLE_TIMEOUT;
        if retries {
            Timer::after(POST_RETRY_INTERVAL).await;
        }
        retries
    }

    /// Converts an error response into a failure, with the node's reason.
    pub(crate) fn refusal(&self) -> Failure {
        let problem = self.problem().unwrap_or_default();
        match problem.get("detail").and_then(Value::as_str) {
            Some(detail) if self.status == 401 && self.is_anonymous => {
                // The node's advice is about HTTP headers, which the user of a command cannot set.
                let cause = detail.split_once(" Pass it as ").map_or(detail, |(cause, _)| cause);
                Failure::refused(format!("the node returned 401: {cause} {NO_TOKEN_SENT}"))
            }
            Some(detail) => Failure::refused(format!("the node returned {}: {detail}", self.status)),
            None => self.foreign(),
        }
    }

    /// The failure for a response that is not from wrs. It omits the body, in which a proxy may repeat the request's token.
    pub(crate) fn foreign(&self) -> Failure {
        let location = self.location.as_deref().filter(|_| (300..400).contains(&self.status));
        let redirect = location.map(|to| format!("; it redirects to {}", without_secrets(to))).unwrap_or_default();
        let (status, url) = (self.status, without_secrets(&self.url));
        Failure::refused(format!("the response {status} for {url} is not from wrs{redirect}"))
    }
}

/// Removes the parts of a URL that can contain a token or a password: the user information, the query and the fragment.
fn without_secrets(url: &str) -> String {
    let url = url.split(['?', '#']).next().unwrap_or_default();
    let Some((scheme, rest)) = url.split_once("//") else { return url.to_owned() };
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    format!("{scheme}//{}{path}", authority.rsplit('@').next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROBLEM: &str = r#"{"title":"Not Found","detail":"No such channel.","message":"No such channel."}"#;

    fn response(status: u16, body: &str) -> Response {
        Response { status, body: body.into(), url: "http://h:80/a?token=s3cret".to_owned(), ..Response::default() }
    }

    #[test]
    fn only_an_unavailable_node_refuses_temporarily() {
        assert!(response(503, PROBLEM).is_temporary());
        assert!(!response(503, r#"{"detail":"x","message":"x","code":"no-recipient"}"#).is_temporary());
        for (status, body) in [(503, "<html>"), (504, PROBLEM), (200, PROBLEM)] {
            assert!(!response(status, body).is_temporary(), "{status}");
        }
    }

    #[test]
    fn an_error_is_that_of_the_node_only_with_its_body() {
        assert_eq!(response(404, PROBLEM).success(), Err(Failure::refused("the node returned 404: No such channel.")));
        assert!(!response(404, PROBLEM).is_proxy_outage() && !response(403, "<html>").is_proxy_outage());
        for body in ["", "<html>", r#"{"detail":"Not Found"}"#, r#"{"message":"no Route matched"}"#] {
            let foreign = Failure::refused("the response 404 for http://h:80/a is not from wrs");
            assert_eq!(response(404, body).success(), Err(foreign), "{body}");
            assert!(response(404, body).is_proxy_outage() && response(521, body).is_proxy_outage(), "{body}");
        }
    }

    #[test]
    fn a_success_needs_the_json_of_wrs() {
        assert!(response(200, r#"{"message":"Success: the node lives."}"#).success().is_ok());
        for body in ["", "OK", "<html>", "1", "[]", r#"{"status":"ok"}"#] {
            let foreign = Failure::refused("the response 200 for http://h:80/a is not from wrs");
            assert_eq!(response(200, body).success(), Err(foreign), "{body}");
        }
    }

    #[test]
    fn a_redirect_names_its_target_without_secrets() {
        for (location, shown) in [
            ("https://h/a@b", "https://h/a@b"),
            ("https://ada:s3@cret@h:1/a?token=s3cret", "https://h:1/a"),
            ("//ada:s3cret@h", "//h"),
            ("/login#s3cret", "/login"),
        ] {
            let redirect = Response { location: Some(location.to_owned()), ..response(308, "") };
            let why = format!("the response 308 for http://h:80/a is not from wrs; it redirects to {shown}");
            assert_eq!(redirect.refusal(), Failure::refused(why));
        }
    }
}
