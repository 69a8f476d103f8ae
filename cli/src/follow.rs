//! Subscribes to a channel over plain HTTP (`GET …/stream`). The response is unbounded and has one message per line.
//!
//! This needs no WebSocket, and each message carries its cursor. After a lost connection, the reader resumes from its last cursor
//! and so receives each message once. A wildcard has no cursor, so its subscription starts over instead.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use smol::Timer;

use crate::channel::Channel;
use crate::failure::Failure;
use crate::http::{Call, LINES, Opened};
use crate::incoming::{DeliveredMessage, Incoming};
use crate::limits::{RECONNECT_BACKOFF_INITIAL, RECONNECT_BACKOFF_MAX, REQUEST_TIMEOUT, SILENCE_MAX};
use crate::node::{Node, within};
use crate::response::Response;
use crate::socket::{End, Received};
use crate::stderr::remark;

/// Close codes that are worth a reconnect: the node is stopping, has failed or has left its cluster, or the reader was too slow.
const RETRYABLE_CLOSE_CODES: [u16; 5] = [1001, 1008, 1011, 1012, 1013];
/// HTTP statuses that indicate a temporary failure.
const RETRYABLE_STATUSES: [u16; 5] = [429, 500, 502, 503, 504];

const WILDCARD_GAP: &str = "gap: messages may be missing";

/// One line of the response: a message, or a control event if `event` is set.
#[derive(Deserialize)]
pub(crate) struct Line<'a> {
    #[serde(borrow, default)]
    event: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    channel: Option<Cow<'a, str>>,
    /// The cursor from which to resume after this line.
    #[serde(borrow, default)]
    pub(crate) cursor: Option<Cow<'a, str>>,
    #[serde(rename = "type", borrow, default)]
    kind: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    data: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    resume: Option<Cow<'a, str>>,
    #[serde(default)]
    lost: Option<u64>,
    /// In a gap after a failover of the engine: the reader's position under the new cursors.
    #[serde(borrow, default)]
    translated: Option<Cow<'a, str>>,
    #[serde(default)]
    evicted: Option<u64>,
    #[serde(default)]
    code: Option<u16>,
    #[serde(default)]
    truncated: bool,
}

impl Line<'_> {
    /// Decodes the message, or returns `None` if the line has no valid one.
    pub(crate) fn message(&self) -> Option<Received> {
        let data = self.data.as_deref()?;
        match self.kind.as_deref()? {
            "text" => Some(Received::Text(data.into())),
            "binary" => BASE64_STANDARD.decode(data).ok().map(|bytes| Received::Binary(bytes.into())),
            _ => None,
        }
    }
}

/// Reports a gap on standard error. `None` means that the number of lost messages is unknown.
pub(crate) fn report_gap(lost: Option<u64>) {
    match lost {
        Some(0) => {}
        Some(1) => remark("gap: 1 message is no longer in the history"),
        Some(lost) => remark(&format!("gap: {lost} messages are no longer in the history")),
        None => remark("gap: the history was reset, so messages may be missing"),
    }
}

/// Reports that the oldest messages were evicted, to a reader that requested the whole history.
pub(crate) fn report_evicted(evicted: u64) {
    remark(&format!("older messages that were already evicted: {evicted}"));
}

fn report_wildcard_event(line: &Line<'_>) {
    match (line.event.as_deref(), line.channel.as_deref()) {
        (Some("gap"), _) => remark(WILDCARD_GAP),
        (Some("removed"), Some(channel)) => remark(&format!("removed: {channel}")),
        (Some("synced"), _) if line.truncated => {
            remark("warning: some latest messages are missing. Use a narrower pattern, or raise maxSnapshot.");
        }
        _ => {}
    }
}

/// A failure to open the stream.
enum Refusal {
    /// The node has refused for now.
    Busy(Response),
    /// There is no response, and a retry may succeed.
    Later(Failure),
    /// A proxy has responded in place of the node, so a retry may succeed too.
    Foreign(Failure),
    /// A retry would fail too.
    Final(Failure),
}

/// A subscription to a channel over a streaming HTTP response.
pub(crate) struct Follower<'a> {
    node: &'a Node,
    channel: &'a Channel,
    /// The position to resume from: initially the user's, and then the last cursor received. `None` disables reconnects.
    since: Option<String>,
    response: Opened,
}

impl<'a> Follower<'a> {
    /// Opens the stream. With `since`, the follower resumes after a lost connection. Otherwise it ends there, like a WebSocket.
    ///
    /// # Errors
    /// Fails if the node is unreachable or refuses the request.
    pub(crate) async fn begin(
        node: &'a Node,
        channel: &'a Channel,
        since: Option<String>,
    ) -> Result<Follower<'a>, Failure> {
        let start = Instant::now();
        loop {
            match open(node, channel, since.as_deref()).await {
                Ok(response) => return Ok(Follower { node, channel, since, response }),
                Err(Refusal::Busy(response)) if response.wait_for_retry(start).await => {}
                Err(Refusal::Busy(response)) => return Err(response.refusal()),
                Err(Refusal::Later(failure) | Refusal::Foreign(failure) | Refusal::Final(failure)) => {
                    return Err(failure);
                }
            }
        }
    }

    /// The position from which a later command can resume, if there is one.
    pub(crate) fn cursor(&self) -> Option<&str> {
        self.since.as_deref().filter(|_| !self.channel.is_wildcard())
    }

    /// Reads the next line. The node sends heartbeats, so a long silence means that the connection is broken.
    async fn line(&mut self) -> Result<Vec<u8>, End> {
        let line = async { Ok(self.response.line().await) };
        match within(SILENCE_MAX, "waiting for a heartbeat", line).await {
            Ok(Ok(Some(line))) => Ok(line),
            Ok(Ok(None)) => Err(End::Broken("no close code was received".to_owned())),
            Ok(Err(why)) => Err(End::Broken(why)),
            Err(_) => Err(End::Broken("heartbeat timed out".to_owned())),
        }
    }

    /// Reads the next message from the current connection, and handles the control events before it.
    async fn message(&mut self) -> Result<DeliveredMessage, End> {
        loop {
            let line = self.line().await?;
            let broken = || End::Broken("received an invalid message".to_owned());
            let text = String::from_utf8(line).map_err(|_| broken())?;
            let line: Line<'_> = serde_json::from_str(&text).map_err(|_| broken())?;
            if self.channel.is_wildcard() && line.event.as_deref() != Some("close") {
                if line.event.is_some() {
                    report_wildcard_event(&line);
                    continue;
                }
                let (message, channel) = (line.message().ok_or_else(broken)?, line.channel.map(Cow::into_owned));
                return Ok(DeliveredMessage { message, whole: Some(text), channel });
            }
            if let Some(translated) = &line.translated {
                report_gap(line.lost);
                self.skip_to(translated).await?;
                continue;
            }
            if let (Some(since), Some(cursor)) = (&mut self.since, &line.cursor) {
                cursor.as_ref().clone_into(since);
            }
            if let Some(evicted) = line.evicted {
                report_evicted(evicted);
            }
            match line.event.as_deref() {
                None => {
                    let message = line.message().ok_or_else(broken)?;
                    return Ok(DeliveredMessage {
                        message,
                        whole: self.since.is_some().then_some(text),
                        channel: None,
                    });
                }
                Some("open") if self.since.is_some() => {
                    if line.cursor.is_none() {
                        let id = &self.channel.id;
                        remark(&format!(
                            "channel {id} has no history: messages published while disconnected will be missed"
                        ));
                        self.since = Some(String::new());
                    }
                    if line.resume.as_deref() == Some("gap") {
                        report_gap(line.lost);
                    }
                }
                Some("gap") => report_gap(line.lost),
                Some("close") => return Err(End::Closed(line.code.unwrap_or(1005), String::new())),
                Some(_) => {}
            }
        }
    }

    /// Replaces the connection, on which the node is about to send all stored messages again.
    async fn skip_to(&mut self, cursor: &str) -> Result<(), End> {
        if let Some(since) = &mut self.since {
            cursor.clone_into(since);
        }
        let opened = open(self.node, self.channel, Some(cursor)).await;
        self.response = opened.map_err(|_| End::Broken("cannot continue after the gap".to_owned()))?;
        Ok(())
    }

    /// Reconnects with exponential backoff, until that succeeds or the node refuses permanently.
    async fn again(&mut self) -> Result<(), End> {
        let (mut longest, mut is_reported) = (RECONNECT_BACKOFF_INITIAL, false);
        loop {
            Timer::after(jittered(longest)).await;
            longest = RECONNECT_BACKOFF_MAX.min(longest * 2);
            match open(self.node, self.channel, self.since.as_deref()).await {
                Ok(response) => {
                    self.response = response;
                    return Ok(());
                }
                Err(Refusal::Foreign(Failure::Refused(why))) if !is_reported => {
                    remark(&format!("{why} (retrying)"));
                    is_reported = true;
                }
                Err(Refusal::Busy(_) | Refusal::Later(_) | Refusal::Foreign(_)) => {}
                Err(Refusal::Final(failure)) => {
                    return Err(End::Refused(match failure {
                        Failure::Refused(why) => why,
                        other => format!("{other:?}"),
                    }));
                }
            }
        }
    }
}

impl Incoming for Follower<'_> {
    async fn next(&mut self) -> Result<DeliveredMessage, End> {
        loop {
            let end = match self.message().await {
                Ok(delivered) => return Ok(delivered),
                Err(end) => end,
            };
            let is_retryable = match end {
                End::Closed(code, _) => RETRYABLE_CLOSE_CODES.contains(&code),
                End::Broken(_) => true,
                End::Refused(_) => false,
            };
            if self.since.is_none() || !is_retryable {
                return Err(end);
            }
            remark(&format!("{end}; reconnecting"));
            self.again().await?;
            if self.channel.is_wildcard() {
                remark(WILDCARD_GAP);
            }
        }
    }
}

async fn open(node: &Node, channel: &Channel, since: Option<&str>) -> Result<Opened, Refusal> {
    let since = since.filter(|since| !since.is_empty()).map(|since| format!("since={since}"));
    let query = since.into_iter().chain(channel.options.iter().cloned()).collect::<Vec<_>>().join("&");
    let path = match channel.is_wildcard() {
        true => format!("/stream?channels={}&{query}", channel.id),
        false => format!("/channels/{}/stream?{query}", channel.id),
    };
    let call = Call { method: "GET", path: &path, channel: Some(channel), body: None, key: None };
    let head = within(REQUEST_TIMEOUT, &format!("the request to {node}"), node.begin(call)).await;
    let opened = head.map_err(Refusal::Later)?;
    if opened.head().status == 200 {
        return if opened.head().has_type(LINES) { Ok(opened) } else { Err(Refusal::Foreign(opened.head().foreign())) };
    }
    let whole = async { opened.whole().await.map_err(Failure::refused) };
    let response = within(REQUEST_TIMEOUT, "reading the error response", whole).await.map_err(Refusal::Later)?;
    match RETRYABLE_STATUSES.contains(&response.status) {
        _ if response.is_proxy_outage() => Err(Refusal::Foreign(response.foreign())),
        true => Err(Refusal::Busy(response)),
        false => Err(Refusal::Final(response.refusal())),
    }
}

/// Returns a random fraction of `time`. The jitter keeps the readers of a failed node from reconnecting all at once.
fn jittered(time: Duration) -> Duration {
    let mut random = [u8::MAX];
    // If no random bytes are available, the full time is used.
    let _ = getrandom::fill(&mut random);
    time * u32::from(random[0]) / u32::from(u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_message_or_an_event() {
        let message = |line: &str| serde_json::from_str::<Line<'_>>(line).unwrap().message();
        let text = r#"{"cursor":"q8Zt1LmC-2","time":1,"type":"text","data":"a\n\"b\""}"#;
        assert_eq!(message(text), Some(Received::Text("a\n\"b\"".into())));
        assert_eq!(message(r#"{"type":"binary","data":"AQID"}"#), Some(Received::Binary(vec![1, 2, 3].into())));
        for none in [r#"{"event":"beat"}"#, r#"{"type":"binary","data":"!"}"#, r#"{"type":"other","data":""}"#] {
            assert_eq!(message(none), None, "{none}");
        }
    }
}
