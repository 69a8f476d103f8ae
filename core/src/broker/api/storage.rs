//! Requests to the disk store of durable channels and work queues, and its backup and recovery.
//! The *partition* is the Raft group that replicates this store.

use std::sync::Arc;

use crate::base::id::{ChannelId, NodeSession};
use crate::base::time::Time;
use crate::broker::Broker;
use crate::broker::bus::calls::Caller;
use crate::broker::bus::interface::{ShardAddr, Tag};
use crate::broker::consumers::webhooks::log::DeliveryEvent;
use crate::context::Cx;
use crate::model::erasure::ErasureProgress;
use crate::model::storage::{Overview, ScheduleRequest, StorageRequest};
use crate::peer_message::{HookState, LinkMessage, Ticket};
use crate::users::schedules::Schedules;
use crate::webhook::{CallId, HookId, UrlRequest};

impl Broker {
    /// How long a work queue keeps the records of finished tasks, if it has the setting `keep`.
    pub(crate) fn active_keep_ms(&self, queue: ChannelId) -> Option<u32> {
        self.catalogue().channel(queue)?.keep_ms()
    }

    pub(crate) fn schedules(&self) -> &Arc<Schedules> {
        &self.settings.schedules
    }

    /// `Notification::Storage` follows. A tag may have many requests, and its writes complete in order. A write that has reached
    /// a leader has no timeout.
    pub(crate) fn storage_request(&mut self, cx: &mut Cx, tag: Tag, channel: ChannelId, request: StorageRequest) {
        self.store.partition_mut().request(&mut self.shared.bus(cx), tag, channel, request);
    }

    /// Like [`Broker::storage_request`], for schedules.
    pub(crate) fn schedule_request(&mut self, cx: &mut Cx, tag: Tag, request: ScheduleRequest) {
        self.store.partition_mut().schedule_request(&mut self.shared.bus(cx), tag, request);
    }

    /// On shard 0 of the partition's leader: the time on which the nodes agree, in milliseconds since 1970.
    pub(crate) fn agreed_millis(&self, now: Time) -> Option<u64> {
        self.store.partition().agreed_millis(now)
    }

    /// On shard 0: the link to another node has closed, or is up.
    pub(crate) fn on_link_changed(&mut self, cx: &mut Cx, node: NodeSession, is_up: bool) {
        self.store.partition().on_link_changed(&mut self.shared.bus(cx), node, is_up);
    }

    /// Whether this shard owns a channel in the current epoch.
    pub(crate) fn is_owner(&mut self, cx: &mut Cx, channel: ChannelId) -> bool {
        self.shared.bus(cx).membership().is_owner(channel)
    }

    /// Like [`Broker::call_url`], for a request that delivers a task. The caller must cancel it at its timeout.
    pub(crate) fn push_task(&mut self, cx: &mut Cx, tag: Tag, request: UrlRequest) -> CallId {
        self.webhooks.calls().start(cx.out, Caller::Task(tag), request)
    }

    /// Logs that a queue's webhook fails for a new reason, or with `None` that it has recovered.
    pub(crate) fn log_webhook(&mut self, cx: &mut Cx, channel: ChannelId, id: HookId, error: Option<String>) {
        let event = error.map_or(DeliveryEvent::Recovered, DeliveryEvent::Failed);
        self.webhooks.log().record(&mut self.shared.bus(cx), channel, id, event);
    }

    pub(crate) fn report_webhooks(&mut self, cx: &mut Cx, to: ShardAddr, ticket: Ticket, states: Vec<HookState>) {
        self.shared.bus(cx).send(LinkMessage::HookStates { to, ticket, states });
    }

    /// Makes the tag's waiting request for tasks respond now, with or without tasks.
    pub(crate) fn cancel_take(&mut self, cx: &mut Cx, tag: Tag) {
        self.store.partition_mut().cancel_takes(&mut self.shared.bus(cx), tag);
    }

    /// No more notifications follow. The tag's writes still go ahead, and tasks that still arrive for it are released.
    pub(crate) fn end_storage_requests(&mut self, cx: &mut Cx, tag: Tag) {
        self.store.partition_mut().end_requests(&mut self.shared.bus(cx), tag);
    }

    pub(crate) fn storage_overview(&self) -> &Overview {
        self.store.partition().overview()
    }

    /// Continues the partition from this node's files. `Notification::StorageRecovered` follows.
    pub(crate) fn recover_storage(&mut self, cx: &mut Cx, tag: Tag, discards_data: bool) {
        self.store.partition_mut().recover(&mut self.shared.bus(cx), tag, discards_data);
    }

    /// On shard 0: starts the erasure with this id unless the node knows it, and returns its progress.
    pub(crate) fn erase(&mut self, cx: &mut Cx, id: u64) -> ErasureProgress {
        self.store.partition_mut().erase(&mut self.shared.bus(cx), id)
    }

    pub(crate) fn on_catalogue_erased(&mut self, request: u64) {
        self.store.partition_mut().on_catalogue_erased(request);
    }

    /// On shard 0: the time of the oldest deletion whose data this node's replica may have, in milliseconds since 1970.
    pub(crate) fn oldest_stored_deletion(&self) -> Option<u64> {
        self.store.partition().oldest_deletion()
    }

    /// Starts a backup. A node runs one at a time, so [`Broker::end_backup`] must precede the next call. `Notification::Backup` follows.
    pub(crate) fn start_backup(&mut self, cx: &mut Cx, tag: Tag) {
        self.store.partition_mut().backups().start(&mut self.shared.bus(cx), tag);
    }

    /// Asks for the next rows of the backup. `Notification::Backup` follows.
    pub(crate) fn request_backup_rows(&mut self, cx: &mut Cx) {
        self.store.partition_mut().backups().request_rows(&mut self.shared.bus(cx));
    }

    pub(crate) fn end_backup(&mut self, cx: &mut Cx) {
        self.store.partition_mut().backups().end(&mut self.shared.bus(cx));
    }

    /// Starts to take a node out of the partition. [`Broker::storage_overview`] shows the result.
    pub(crate) fn remove_replica(&mut self, cx: &mut Cx, node: u64) {
        self.store.partition().remove_replica(&mut self.shared.bus(cx), node);
    }
}
