//! Publishes messages and sends requests over plain HTTP, which works through proxies that block WebSockets.

use std::time::{Duration, Instant};

use async_tungstenite::tungstenite::Message;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use smol::Timer;

use crate::channel::Channel;
use crate::failure::Failure;
use crate::http::{BYTES, Call, LINES};
use crate::limits::{BATCH_BYTES_MAX, MESSAGES_WAITING_MAX, POST_RETRY_INTERVAL, POST_RETRY_TIMEOUT, REQUEST_TIMEOUT};
use crate::node::{Node, within};
use crate::outgoing::{Backlog, is_blank};
use crate::response::Response;
use crate::stderr::remark;
use crate::stdio::Output;

const TEXT: &str = "text/plain; charset=utf-8";

/// The parameters of a request that adds tasks.
#[derive(Default)]
pub(crate) struct TaskOptions {
    /// How long they wait before they are ready.
    pub(crate) delay: Option<String>,
    /// When they are ready. The node checks the time.
    pub(crate) at: Option<String>,
    pub(crate) group: Option<String>,
    pub(crate) replaces: bool,
    pub(crate) priority: i8,
}

/// The query parameter for a group of tasks.
pub(crate) fn group_parameter(group: &str) -> String {
    format!("group={}", utf8_percent_encode(group, NON_ALPHANUMERIC))
}

impl TaskOptions {
    pub(crate) fn is_empty(&self) -> bool {
        self.delay.is_none() && self.at.is_none() && self.group.is_none() && self.priority == 0
    }

    fn parameters(&self) -> Vec<String> {
        let group = self.group.as_deref().map(group_parameter);
        let replace = self.replaces.then(|| "replace=true".to_owned());
        let at = self.at.as_deref().map(|at| format!("at={}", utf8_percent_encode(at, NON_ALPHANUMERIC)));
        let priority = (self.priority != 0).then(|| format!("priority={}", self.priority));
        let delay = self.delay.as_ref().map(|delay| format!("delay={delay}"));
        [delay, at, group, replace, priority].into_iter().flatten().collect()
    }
}

/// Publishes all messages in order. Those that queue up during a request are batched into the next one. With `receipts`, each
/// message gets its own request, and its receipt is printed. With a `key`, there must be only one message.
///
/// Blank messages are skipped on a queue. `is_queue` is `None` if the channel could not be inspected, as before its first use.
pub(crate) async fn send(
    node: &Node,
    channel: &Channel,
    messages: &mut Backlog,
    receipts: bool,
    task: TaskOptions,
    key: Option<String>,
    mut is_queue: Option<bool>,
) -> Result<(), Failure> {
    let mut poster = Poster { key, ..Poster::new(node, channel, task).await };
    let mut output = Output::new();
    let mut next = messages.next().await;
    // The node would take a second message with the same key for a retry, and drop it.
    if poster.key.is_some() && messages.next().await.is_some() {
        return Err(Failure::usage(
            "--key takes one message, and nothing was published; use --whole for several lines",
        ));
    }
    while let Some(message) = next.take() {
        let message = message?;
        if is_blank(&message) && is_queue.is_none() {
            is_queue = node.is_work_queue(channel).await;
        }
        if is_blank(&message) && is_queue != Some(false) {
            if is_queue.is_none() {
                remark("a blank line was skipped, because the channel may be a queue");
            }
            next = messages.next().await;
            continue;
        }
        let mut gathered = vec![message];
        let mut bytes = 0;
        let has_room = |gathered: &[Message], bytes| bytes <= BATCH_BYTES_MAX && gathered.len() < MESSAGES_WAITING_MAX;
        while !receipts && has_room(&gathered, bytes) && next.is_none() && gathered.last().is_some_and(fits_line) {
            match messages.try_next() {
                Some(Ok(message)) if fits_line(&message) => {
                    bytes += message.len();
                    gathered.push(message);
                }
                Some(other) => next = Some(other),
                None => break,
            }
        }
        let response = poster.post_together(&gathered).await?;
        if poster.key.is_some() && !receipt_field(&response, "cursor").is_some_and(|cursor| cursor.is_string()) {
            remark("warning: --key has no effect, because the channel stores no messages");
        }
        if poster.key.is_some() && !poster.task.is_empty() && receipt_field(&response, "repeated").is_some() {
            remark("this --key was used before, so the task keeps its first data, due time and other options");
        }
        if receipts {
            let response: Value = serde_json::from_slice(&response.body).unwrap_or_default();
            output.line(response.get("data").unwrap_or(&Value::Null).to_string().as_bytes()).await?;
            output.flush().await?;
        }
        if next.is_none() {
            next = messages.next().await;
        }
    }
    Ok(())
}

/// Closes a channel's stream after an optional last message. Returns the receipt.
pub(crate) async fn close(node: &Node, channel: &Channel, message: &str) -> Result<Value, Failure> {
    let mut poster = Poster::new(node, channel, TaskOptions::default()).await;
    let receipt = poster.post_to("close", (TEXT, message.as_bytes())).await?.json()?;
    Ok(receipt.get("data").cloned().unwrap_or_default())
}

/// Publishes to one channel over HTTP, with retries.
struct Poster<'a> {
    node: &'a Node,
    channel: &'a Channel,
    /// The publisher id in its idempotency keys. It is `None` without a history, where another node would not know them.
    /// A request with an unknown outcome is then not retried.
    name: Option<String>,
    /// The user's own idempotency key, which replaces those.
    key: Option<String>,
    posted: u64,
    task: TaskOptions,
}

impl<'a> Poster<'a> {
    async fn new(node: &'a Node, channel: &'a Channel, task: TaskOptions) -> Poster<'a> {
        let mut random = [0; 16];
        let is_named =
            (!task.is_empty() || node.stores_messages(channel).await) && getrandom::fill(&mut random).is_ok();
        let name = is_named.then(|| URL_SAFE_NO_PAD.encode(random));
        Poster { node, channel, name, key: None, posted: 0, task }
    }

    /// Publishes messages in one request, or one by one if the node rejects the batch as too large. Returns the last response.
    async fn post_together(&mut self, messages: &[Message]) -> Result<Response, Failure> {
        if messages.len() > 1 {
            let mut lines = Vec::new();
            for message in messages {
                lines.extend_from_slice(message_body(message).1);
                lines.push(b'\n');
            }
            let response = self.post((LINES, &lines)).await?;
            if response.status != 413 {
                return sent(response, (LINES, &lines));
            }
        }
        let mut last = Err(Failure::refused("there is nothing to publish"));
        for message in messages {
            let body = message_body(message);
            last = Ok(sent(self.post(body).await?, body)?);
        }
        last
    }

    async fn post(&mut self, body: (&str, &[u8])) -> Result<Response, Failure> {
        self.post_to("messages", body).await
    }

    /// Sends a request, and retries while the node is unavailable. After an unknown outcome, it retries only if the request has
    /// an idempotency key.
    async fn post_to(&mut self, resource: &str, body: (&str, &[u8])) -> Result<Response, Failure> {
        let Poster { node, channel, .. } = *self;
        self.posted += 1;
        // All earlier requests have ended, so the floor is this one's sequence.
        let numbered = || self.name.as_ref().map(|name| format!("~{name}.{0}.{0}", self.posted));
        let key = self.key.clone().or_else(numbered);
        let mut parameters = self.task.parameters();
        parameters.extend(key.as_ref().map(|_| "keys=strict".to_owned()));
        let start = Instant::now();
        let mut is_uncertain = false;
        loop {
            let resent = is_uncertain.then(|| format!("resent={}", start.elapsed().as_millis()));
            let query = parameters.iter().cloned().chain(resent).collect::<Vec<_>>().join("&");
            let separator = if query.is_empty() { "" } else { "?" };
            let path = format!("/channels/{}/{resource}{separator}{query}", channel.id);
            let call =
                Call { method: "POST", path: &path, channel: Some(channel), body: Some(body), key: key.as_deref() };
            let response = within(REQUEST_TIMEOUT, &format!("the request to {node}"), node.call(call)).await;
            let may_be_stored = response.as_ref().map_or(true, |response| response.status == 504);
            is_uncertain |= may_be_stored;
            let should_retry =
                may_be_stored && self.name.is_some() || response.as_ref().is_ok_and(Response::is_temporary);
            if !should_retry || start.elapsed() >= POST_RETRY_TIMEOUT {
                return response;
            }
            Timer::after(POST_RETRY_INTERVAL).await;
        }
    }
}

fn receipt_field(receipt: &Response, name: &str) -> Option<Value> {
    serde_json::from_slice::<Value>(&receipt.body).ok()?.get_mut("data")?.get_mut(name).map(Value::take)
}

/// Fails unless the response confirms a request with this body. An `echo` channel responds with the body instead of a receipt.
fn sent(response: Response, (content_type, body): (&str, &[u8])) -> Result<Response, Failure> {
    let is_echo = response.status == 200 && response.has_type(content_type) && response.body == body;
    if is_echo { Ok(response) } else { response.json().map(|_| response) }
}

/// Whether a message can be sent unchanged as one line of a batch.
fn fits_line(message: &Message) -> bool {
    matches!(message, Message::Text(text) if !is_blank(message) && !text.contains(['\n', '\r']))
}

fn message_body(message: &Message) -> (&'static str, &[u8]) {
    match message {
        Message::Text(text) => (TEXT, text.as_bytes()),
        Message::Binary(bytes) => (BYTES, bytes),
        _ => (BYTES, &[]),
    }
}

/// Sends a request, and returns up to `replies` replies that arrived before the timeout.
///
/// # Errors
/// Fails if the channel has no responder, or the node is unreachable or refuses the request.
pub(crate) async fn request(
    node: &Node,
    channel: &Channel,
    request: &str,
    replies: u64,
    timeout: Duration,
) -> Result<Vec<String>, Failure> {
    let path = format!("/channels/{}/requests?wait={}&replies={replies}", channel.id, timeout.as_millis());
    let body = Some((TEXT, request.as_bytes()));
    let call = Call { method: "POST", path: &path, channel: Some(channel), body, key: None };
    let response = within(timeout + REQUEST_TIMEOUT, &format!("the request to {node}"), node.call(call)).await?;
    match response.status {
        200 if response.has_type(if replies == 1 { "application/json" } else { LINES }) => {}
        504 if response.is_of_node() => return Ok(Vec::new()),
        _ => return Err(response.refusal()),
    }
    let text = String::from_utf8(response.body).map_err(|_| Failure::refused("a reply is not UTF-8"))?;
    Ok(if replies == 1 { vec![text] } else { text.lines().map(str::to_owned).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_share_a_request_only_if_that_leaves_them_unchanged() {
        assert!(fits_line(&Message::text("a b")));
        for alone in [Message::text(""), Message::text("a\nb"), Message::text("a\r"), Message::binary(vec![1])] {
            assert!(!fits_line(&alone), "{alone:?}");
        }
    }
}
