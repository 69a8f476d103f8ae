//! The channel object in responses, and the error for an invalid name.

use bytes::{BufMut, BytesMut};
use http::StatusCode;
use wrs_storage::protocol::{QueueActivity, QueueCounts, QueueStats, QueueTotals, Size};

use super::problem::Problem;
use super::response::{CHANNEL_BYTES, put_json_text, put_message};
use super::{Rendering, Response};
use crate::base::cursor::Cursor;
use crate::base::error_code::ErrorCode;
use crate::base::id::ChannelId;
use crate::base::name::{BadName, ChannelName};
use crate::codec::http::put_decimal;
use crate::model::channel::{Channel, Properties, QueueFeatures, QueueSettings, Retention, TTL_NEVER};
use crate::model::feed::Feed;
use crate::model::rate;

impl From<BadName> for Problem {
    fn from(error: BadName) -> Self {
        let problem = Problem::bad_request(error.to_string()).coded(ErrorCode::BadName);
        // The quoted segment may contain a secret, as in `room:1?token=…`.
        if matches!(error, BadName::Character(_)) { problem.partly_public() } else { problem.public() }
    }
}

/// A channel with its current state.
#[derive(Debug)]
pub(crate) struct ChannelObject<'a> {
    pub(crate) id: ChannelId,
    pub(crate) channel: &'a Channel,
    /// The milliseconds until it expires, if it has a timeout.
    pub(crate) countdown_ms: Option<u64>,
    pub(crate) clients: u64,
    /// The latest cursor of its history, if known.
    pub(crate) cursor: Option<Cursor>,
    /// Whether its stream has ended.
    pub(crate) is_closed: bool,
    /// `WRS_SEND_BUFFER`.
    pub(crate) send_buffer_max: usize,
    /// The tasks of a work queue, unless the store is unavailable.
    pub(crate) tasks: Option<QueueStats>,
    /// The size of its history or queue, if known.
    pub(crate) size: Option<Size>,
}

fn put_history(out: &mut BytesMut, Retention { size, ttl_ms, bytes }: Retention, cursor: Option<Cursor>) {
    for (name, limit) in [(",\"history\":{\"size\":", size), (",\"ttl\":", ttl_ms), (",\"bytes\":", bytes)] {
        out.put_slice(name.as_bytes());
        put_bound(out, Some(limit).filter(|limit| *limit != TTL_NEVER));
    }
    out.put_slice(b"},\"cursor\":");
    match cursor {
        Some(cursor) => put_json_text(out, &cursor.to_string()),
        None => out.put_slice(b"null"),
    }
}

/// Writes a limit, or -1 if there is none.
fn put_bound(out: &mut BytesMut, bound: Option<u64>) {
    match bound {
        Some(number) => put_decimal(out, number),
        None => out.put_slice(b"-1"),
    }
}

/// Writes the same text as [`ChannelId::display`], but faster than `format!`.
fn put_id(out: &mut BytesMut, id: ChannelId, length: usize) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    let length = length.min(ChannelId::GROUP_DIGITS_MAX);
    let mut text = [b'-'; 2 * ChannelId::GROUP_DIGITS_MAX + 1];
    let mut bits = id.bits();
    let (high, low) = text.split_at_mut(length);
    let places = low.iter_mut().skip(1).take(length).rev().chain(high.iter_mut().rev());
    for place in places {
        *place = DIGITS.get((bits & 0xF) as usize).copied().unwrap_or_default();
        bits >>= 4;
    }
    out.put_slice(text.get(..2 * length + 1).unwrap_or_default());
}

fn put_queue(out: &mut BytesMut, queue: QueueSettings, limits: Retention) {
    for (name, value) in [
        (",\"queue\":{\"lease\":", Some(queue.lease_ms)),
        (",\"attempts\":", queue.attempts.map(u64::from)),
        (",\"backoff\":", Some(queue.backoff_ms)),
        (",\"size\":", Some(limits.size)),
        (",\"bytes\":", Some(limits.bytes)),
    ] {
        out.put_slice(name.as_bytes());
        put_bound(out, value);
    }
    if queue.features.is_unordered {
        out.put_slice(b",\"ordered\":false");
    }
    if let Some(size) = queue.features.group_size {
        out.put_slice(b",\"groupSize\":");
        put_decimal(out, size.get().into());
    }
    if queue.features.group_limit != QueueFeatures::default_group_limit(queue.features.is_unordered) {
        out.put_slice(b",\"groupLimit\":");
        put_decimal(out, queue.features.group_limit.into());
    }
    if queue.features.own_tasks {
        out.put_slice(b",\"ownTasks\":true");
    }
    if let Some(target) = &queue.features.dead_letters {
        out.put_slice(b",\"deadLetters\":");
        put_json_text(out, target.as_str());
    }
    if let Some(concurrency) = queue.features.lease_limits.concurrency {
        out.put_slice(b",\"concurrency\":");
        put_decimal(out, concurrency.get().into());
    }
    if let Some(limit) = queue.features.lease_limits.rate {
        out.put_slice(b",\"rate\":");
        put_json_text(out, &rate::display(limit));
    }
    if let Some(keep_ms) = limits.keep_ms() {
        out.put_slice(b",\"keep\":");
        put_decimal(out, keep_ms.into());
    }
    out.put_u8(b'}');
}

fn put_feed(out: &mut BytesMut, feed: &Feed) {
    let channels: Vec<_> = feed.channels.iter().map(ToString::to_string).collect();
    let events: Vec<_> = feed.events.names().collect();
    out.put_slice(b",\"feed\":");
    out.put_slice(serde_json::json!({"channels": channels, "events": events}).to_string().as_bytes());
}

fn put_task_counts(out: &mut BytesMut, tasks: Option<QueueStats>) {
    let Some(QueueStats { counts: QueueCounts { ready, delayed, leased, dead }, blocked, oldest_ready_ms, .. }) = tasks
    else {
        return out.put_slice(
            br#","ready":null,"delayed":null,"leased":null,"dead":null,"blocked":null,"oldestReadyAge":null"#,
        );
    };
    for (name, count) in [
        (",\"ready\":", ready),
        (",\"delayed\":", delayed),
        (",\"leased\":", leased),
        (",\"dead\":", dead),
        (",\"blocked\":", blocked),
    ] {
        out.put_slice(name.as_bytes());
        put_decimal(out, count);
    }
    out.put_slice(b",\"oldestReadyAge\":");
    match oldest_ready_ms {
        Some(millis) => put_decimal(out, millis),
        None => out.put_slice(b"null"),
    }
}

fn put_activity(out: &mut BytesMut, activity: Option<QueueActivity>) {
    let Some(QueueActivity {
        is_paused,
        waiting_workers,
        totals,
        stalled_ms,
        failing_ms,
        paused_until,
        as_of,
        paused_groups,
    }) = activity
    else {
        return out
            .put_slice(br#","paused":null,"stalledFor":null,"failingFor":null,"waitingWorkers":null,"totals":null"#);
    };
    out.put_slice(if is_paused { b",\"paused\":true" } else { b",\"paused\":false" });
    if let Some(end) = paused_until {
        out.put_slice(b",\"pausedUntil\":");
        put_decimal(out, end);
    }
    if paused_groups > 0 {
        out.put_slice(b",\"pausedGroups\":");
        put_decimal(out, paused_groups.into());
    }
    if let Some(as_of) = as_of {
        out.put_slice(format!(",\"asOf\":\"{}\"", super::queue::as_of_text(as_of)).as_bytes());
    }
    for (name, millis) in [(",\"stalledFor\":", stalled_ms), (",\"failingFor\":", failing_ms)] {
        out.put_slice(name.as_bytes());
        match millis {
            Some(millis) => put_decimal(out, millis),
            None => out.put_slice(b"null"),
        }
    }
    let QueueTotals { added, succeeded, failed, dead } = totals;
    for (name, count) in [
        (",\"waitingWorkers\":", waiting_workers),
        (",\"totals\":{\"added\":", added),
        (",\"succeeded\":", succeeded),
        (",\"failed\":", failed),
        (",\"dead\":", dead),
    ] {
        out.put_slice(name.as_bytes());
        put_decimal(out, count);
    }
    out.put_u8(b'}');
}

/// The path of a channel. It has the name if there is one, because only that is the same on all relays.
pub(crate) fn channel_path(id: ChannelId, name: Option<&ChannelName>, id_length: usize) -> String {
    match name {
        Some(name) => format!("/channels/{}", name.as_str().replace('|', "%7C")),
        None => format!("/channels/{}", id.display(id_length)),
    }
}

impl ChannelObject<'_> {
    pub(crate) fn put_list_item(&self, out: &mut BytesMut, is_first: bool, rendering: Rendering) {
        if !is_first {
            out.put_u8(b',');
        }
        self.put(out, rendering);
    }

    /// This avoids serde, because a list of a million channels is written on the thread that relays messages.
    fn put(&self, out: &mut BytesMut, rendering: Rendering) {
        let channel = self.channel;
        let Properties {
            token: _,
            pattern,
            client_limit,
            timeout_ms,
            history,
            presence,
            presence_state,
            slow,
            // The object has the size that applies on this node.
            send_buffer: _,
            closable,
            shared,
            storage,
            revision: _,
            is_customized: _,
            chosen: _,
            conversion: _,
            is_postponed: _,
            creator: _,
            has_left_quota: _,
            feed,
        } = &**channel;
        out.put_slice(b"{\"id\":\"");
        put_id(out, self.id, rendering.id_length);
        out.put_slice(b"\",\"port\":");
        put_decimal(out, u64::from(rendering.port));
        out.put_slice(b",\"pattern\":\"");
        out.put_slice(pattern.as_str().as_bytes());
        out.put_slice(b"\",\"timeout\":");
        put_bound(out, *timeout_ms);
        out.put_slice(b",\"countdown\":");
        put_bound(out, self.countdown_ms);
        out.put_slice(b",\"clientLimit\":");
        put_bound(out, *client_limit);
        out.put_slice(b",\"clients\":");
        put_decimal(out, self.clients);
        if let Some(retention) = channel.history_limits() {
            put_history(out, retention, self.cursor);
        }
        if let Some(name) = &channel.name {
            out.put_slice(b",\"name\":");
            put_json_text(out, name.as_str());
        }
        if !channel.is_basic() {
            out.put_slice(if *presence { b",\"presence\":true" } else { b",\"presence\":false" });
            out.put_slice(b",\"slow\":");
            put_json_text(out, slow.as_str());
            out.put_slice(b",\"sendBuffer\":");
            put_decimal(out, channel.send_buffer_bytes(self.send_buffer_max) as u64);
        }
        if *presence_state {
            out.put_slice(b",\"presenceState\":true");
        }
        if *closable {
            out.put_slice(b",\"closable\":true");
        }
        if self.is_closed {
            out.put_slice(b",\"closed\":true");
        }
        if *shared {
            out.put_slice(b",\"shared\":true");
        }
        if storage.is_some() {
            out.put_slice(b",\"durable\":true");
        }
        if let Some((queue, limits)) = channel.queue().zip(*history) {
            put_queue(out, queue, limits);
            put_task_counts(out, self.tasks);
            put_activity(out, self.tasks.and_then(|tasks| tasks.activity));
        }
        if let Some(feed) = feed {
            put_feed(out, feed);
        }
        if let Some(Size { messages, bytes }) = self.size {
            out.put_slice(b",\"stored\":{\"messages\":");
            put_decimal(out, messages);
            out.put_slice(b",\"bytes\":");
            put_decimal(out, bytes);
            out.put_u8(b'}');
        }
        out.put_u8(b'}');
    }

    /// 201 with the token if the channel was just created, and otherwise 200.
    pub(crate) fn response(&self, token: Option<&str>, rendering: Rendering) -> Response {
        match token {
            Some(_) => self.created(token, rendering),
            None => Response::json(StatusCode::OK, self.body("Success: the channel.", None, rendering)),
        }
    }

    /// 200 with the permissions of the request's tokens in `may`.
    pub(crate) fn with_permissions(&self, permissions: &[&str], rendering: Rendering) -> Response {
        let mut body = self.body("Success: the channel.", None, rendering);
        // The field goes before the closing brace.
        body.truncate(body.len().saturating_sub(1));
        body.put_slice(format!(",\"may\":{}}}", serde_json::json!(permissions)).as_bytes());
        Response::json(StatusCode::OK, body)
    }

    fn body(&self, message: &str, token: Option<&str>, rendering: Rendering) -> BytesMut {
        let mut body = BytesMut::with_capacity(CHANNEL_BYTES + token.map_or(0, str::len));
        put_message(&mut body, message);
        if let Some(token) = token {
            body.put_slice(b",\"token\":");
            put_json_text(&mut body, token);
        }
        body.put_slice(b",\"data\":");
        self.put(&mut body, rendering);
        body.put_u8(b'}');
        body
    }

    /// 201. A shared channel has no token.
    pub(crate) fn created(&self, token: Option<&str>, rendering: Rendering) -> Response {
        let body = self.body("Success: the channel was created.", token, rendering);
        let location = channel_path(self.id, self.channel.name.as_ref(), rendering.id_length);
        let mut response = Response::json(StatusCode::CREATED, body);
        response.fields.push(("Location", location.into()));
        response
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::settings_tests::examples;

    #[test]
    fn every_setting_is_shown() {
        for (setting, channel) in examples() {
            let object = ChannelObject {
                id: ChannelId::from_bits(1, 4),
                channel: &channel,
                countdown_ms: None,
                clients: 0,
                cursor: None,
                is_closed: false,
                send_buffer_max: usize::MAX,
                tasks: None,
                size: None,
            };
            let mut out = BytesMut::new();
            object.put(&mut out, Rendering { id_length: 4, port: 80 });
            let shown: serde_json::Value = serde_json::from_slice(&out).unwrap();
            assert!(shown.get(setting.name).is_some(), "{shown} lacks {}", setting.name);
        }
    }

    proptest! {
        #[test]
        fn an_id_is_written_as_it_is_read(bits in any::<u128>(), length in 1usize..=16) {
            let id = ChannelId::from_bits(bits, length);
            let mut out = BytesMut::new();
            put_id(&mut out, id, length);
            prop_assert_eq!(out, id.display(length).to_string());
        }
    }
}
