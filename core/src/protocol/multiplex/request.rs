//! A request to a worker, whose reply completes the operation. Only SocketCluster's `invoke` makes one.

use ::http::Method;

use super::ID;
use super::event::Event;
use super::execute::{REQUEST_TIMEOUT, Started};
use super::operation::{ChannelAction, ChannelOperation, Reply};
use super::session::{Session, Stage};
use crate::api::problem::Problem;
use crate::auth::grant::Intent;
use crate::broker::bus::interface::{Batch, Tag};
use crate::broker::clients::publishes::Publisher;
use crate::protocol::checked_publish::published_meta;
use crate::users::Access;

impl Session<'_, '_> {
    pub(super) fn request(&mut self, operation: &mut ChannelOperation) -> Result<Started, Problem> {
        self.check(&operation.channel, &Method::POST, "/requests")?;
        let ChannelAction::Request(request) = &operation.action else {
            debug_assert!(false, "{operation:?} is not a request");
            return Ok(Started::Done);
        };
        let access = self.authorize(operation, Intent::Publish)?;
        if self.pattern(&access).is_some_and(|pattern| !pattern.has_requests()) {
            return Err(Problem::no_requests());
        }
        let grant = match access {
            Access::Granted(grant) => grant,
            Access::Create(name) => return Ok(Started::Absent(name)),
        };
        let key = self.io.broker.next_requester(&mut self.io.cx, &grant).ok_or_else(Problem::no_channel)?;
        let publisher =
            Publisher { tag: Tag { adapter: ID, key }, grant, conn: self.client.conn(), from: self.client.info.from };
        let meta = published_meta(&request.options.meta, publisher.grant.identity());
        self.io.broker.send_request(&mut self.io.cx, &publisher, meta, &request.payload);
        let stage = Stage::Publishing {
            reply: Self::take_reply(operation),
            channel: operation.channel.clone(),
            publisher,
            task: None,
            size_max: None,
        };
        self.begin_request(key, stage, false, REQUEST_TIMEOUT);
        Ok(Started::Done)
    }

    pub(super) fn send_reply(&mut self, reply: &Reply, batch: &Batch) {
        if let (Reply::Frame(Some(id)), Some(payload)) = (reply, batch.payloads().next()) {
            self.send(&Event::Reply { id, payload });
        }
    }
}
