//! `POST /rechecks`: makes every node ask the backend again, and responds when all of them have finished.

use std::time::Duration;

use super::adapter::{Adapter, NodeEvent};
use super::io::Io;
use super::request::HttpRequest;
use super::request::check_escapes;
use crate::api::Response;
use crate::api::create::check_content_type;
use crate::api::problem::Problem;
use crate::api::rechecks::read_scope;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ConnId};
use crate::broker::bus::interface::{AdapterId, Key, Notification, Tag};
use crate::broker::bus::outcomes::RecheckError;

pub(super) const ID: AdapterId = AdapterId(16);

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Rechecks {
    pending: BoxedMap<Key, ConnId>,
}

impl Rechecks {
    /// The caller has checked the API token, and that the node serves.
    pub(super) fn start(&mut self, io: &mut Io, request: &HttpRequest) -> Result<(), Problem> {
        check_content_type(&request.head.headers)?;
        let scope = read_scope(request.body)?;
        scope.channel.iter().try_for_each(|name| check_escapes(io.broker, name.as_str()))?;
        let tag = Tag { adapter: ID, key: io.broker.next_key(&mut io.cx) };
        io.defer(request.stream, tag, ChannelId::NONE, io.cx.now + TIMEOUT);
        io.broker.recheck(&mut io.cx, tag, &scope);
        self.pending.insert(tag.key, request.conn());
        Ok(())
    }

    fn give_up(&mut self, io: &mut Io, key: Key) {
        io.broker.cancel_recheck(key);
        if let Some(conn) = self.pending.remove(&key) {
            io.complete(conn, Err(RecheckError::Unconfirmed.into()));
        }
    }
}

impl Adapter for Rechecks {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        let Notification::Rechecked(result) = notification else {
            return debug_assert!(false, "{notification:?} was not requested");
        };
        let Some(conn) = self.pending.remove(&key) else { return };
        let response = result
            .map(|counts| Response::data("Success: the rights were checked again.", &counts))
            .map_err(Problem::from);
        io.complete(conn, response);
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        if matches!(event, NodeEvent::LastCall | NodeEvent::Evicted) {
            while let Some(key) = self.pending.keys().next().copied() {
                self.give_up(io, key);
            }
        }
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        self.give_up(io, key);
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        io.broker.cancel_recheck(key);
        self.pending.remove(&key);
    }
}
