//! `GET /outbox`: lists the rows that stay in the outbox table, which the host reads for each request.

use std::time::Duration;

use ::http::StatusCode;
use serde_json::{Value, json};

use super::adapter::{Adapter, NodeEvent};
use super::io::Io;
use super::request::{HttpRequest, is_queue};
use crate::api::problem::Problem;
use crate::api::{RETRY_AFTER, Response};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ConnId};
use crate::broker::bus::interface::{AdapterId, Key, Notification, Tag};
use crate::effect::Effect;
use crate::model::name::ChannelRef;
use crate::telemetry::metrics::{OutboxRow, OutboxRows};

pub(super) const ID: AdapterId = AdapterId(17);

/// The host gives up on a silent database before this, and says why.
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct OutboxLists {
    pending: BoxedMap<Key, ConnId>,
}

/// The table does not say why a row waits, so this derives the reason and its remedy from the row's channel.
fn explain(io: &Io, row: &OutboxRow) -> (&'static str, &'static str) {
    let (id, has_namespace) = match ChannelRef::parse(&row.channel, io.cx.config.id_length) {
        Ok(ChannelRef::Name(name)) => {
            (io.broker.catalogue().find(name.as_str()), io.broker.namespaces().get(name.namespace()).is_some())
        }
        Ok(ChannelRef::Id(id)) => (io.broker.catalogue().get(id).map(|_| id), false),
        Err(_) => (None, false),
    };
    match id {
        None if !has_namespace => {
            ("no-channel", "The channel does not exist. Add its namespace to the configuration, or delete its rows.")
        }
        _ if row.is_command => ("unavailable", "The command has not been confirmed yet, and is retried."),
        _ if row.group.is_some() => (
            "group-full",
            "The group is full. Let workers finish its tasks, discard its dead letters, or raise groupSize.",
        ),
        Some(id) if is_queue(io.broker, id) => (
            "queue-full",
            "The queue is full, or its storage is full or slow. Let workers finish its tasks, discard its dead letters, or raise its limits.",
        ),
        _ => (
            "unavailable",
            "The channel is slow, or has reached a limit. The log event outbox-rows-waiting has the error.",
        ),
    }
}

impl OutboxLists {
    /// The caller has checked the API token.
    pub(super) fn start(&mut self, io: &mut Io, request: &HttpRequest) -> Result<(), Problem> {
        if io.cx.config.outbox.is_none() {
            return Err(Problem::new(StatusCode::NOT_FOUND, "This node has no outbox (WRS_OUTBOX)."));
        }
        let tag = Tag { adapter: ID, key: io.broker.next_key(&mut io.cx) };
        io.defer(request.stream, tag, ChannelId::NONE, io.cx.now + TIMEOUT);
        io.cx.out.emit(Effect::ListOutbox { request: tag.key.0 });
        self.pending.insert(tag.key, request.conn());
        Ok(())
    }

    pub(super) fn on_listed(&mut self, io: &mut Io, key: Key, listed: Result<&OutboxRows, &str>) {
        let Some(conn) = self.pending.remove(&key) else { return };
        let response = listed.map(|OutboxRows { is_pending, metrics, rows }| {
            // A test would otherwise miss the rows that another server has taken.
            let mut is_pending = *is_pending || io.cx.config.is_test_server && !metrics.is_forwarding;
            let (mut refused, mut waiting) = (Vec::<Value>::new(), Vec::<Value>::new());
            for row @ OutboxRow { id, key, channel, group, is_command, error, age } in rows {
                let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
                if let Some(error) = error {
                    refused.push(json!({"id": id, "key": key, "channel": channel, "age": age, "error": error}));
                } else {
                    let (reason, remedy) = explain(io, row);
                    is_pending |= *is_command && reason != "no-channel";
                    waiting.push(json!({"id": id, "key": key, "channel": channel, "age": age, "group": group, "reason": reason, "remedy": remedy}));
                }
            }
            Response::data("Success.", &json!({"pending": is_pending, "foreign": metrics.is_foreign, "refused": refused, "waiting": waiting}))
        });
        let unavailable = |why| format!("This node cannot use the outbox: {why}. Committed rows stay in the table.");
        io.complete(conn, response.map_err(|why| Problem::unavailable(unavailable(why), RETRY_AFTER)));
    }
}

impl Adapter for OutboxLists {
    fn on_broker(&mut self, _: &mut Io, _: Key, notification: Notification) {
        debug_assert!(false, "{notification:?} was not requested");
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        if matches!(event, NodeEvent::LastCall | NodeEvent::Evicted) {
            while let Some(key) = self.pending.keys().next().copied() {
                self.on_listed(io, key, Err("the node is stopping"));
            }
        }
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        self.on_listed(io, key, Err("the database has not responded in time"));
    }

    fn on_request_cancelled(&mut self, _: &mut Io, key: Key) {
        self.pending.remove(&key);
    }
}
