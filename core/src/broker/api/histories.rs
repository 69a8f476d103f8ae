//! Reads pages of a channel's message history, for history requests and long polls.

use std::net::IpAddr;

use crate::auth::account::Account;
use crate::auth::grant::Grant;
use crate::base::cursor::{Cursor, Resume};
use crate::broker::Broker;
use crate::broker::access::quotas;
use crate::broker::bus::interface::{Key, Tag};
use crate::broker::directory::usage;
use crate::context::Cx;
use crate::peer_message::Wanted;

impl Broker {
    /// `Notification::Page` follows, or `Notification::NewMessages` if the read waits. Call [`Broker::end_read`] afterwards.
    pub(crate) fn read(&mut self, cx: &mut Cx, tag: Tag, grant: &Grant, wanted: Wanted) {
        self.read_for(cx, tag, grant, None, wanted);
    }

    /// Like [`Broker::read`], for a client at this address. Its reads from Redis are scheduled fairly with those of other clients.
    pub(crate) fn read_from(&mut self, cx: &mut Cx, tag: Tag, grant: &Grant, from: IpAddr, wanted: Wanted) {
        let account = quotas::engine_account(&self.shared.bus(cx), grant, from);
        self.read_for(cx, tag, grant, account, wanted);
    }

    fn read_for(&mut self, cx: &mut Cx, tag: Tag, grant: &Grant, account: Option<Account>, wanted: Wanted) {
        debug_assert!(grant.permissions().receive, "the grant was not requested for reading");
        usage::record_read(&mut self.shared.bus(cx), grant.channel());
        self.clients.readers.start_read(&mut self.shared.bus(cx), tag, account, grant.channel(), wanted);
        if wanted.follow {
            self.clients.publisher_reports.on_wait(&mut self.shared.bus(cx), grant.channel());
        }
    }

    /// Makes a read complete with its first page, even if that is empty. Returns false if it is already waiting for new messages.
    pub(crate) fn stop_waiting(&mut self, key: Key) -> bool {
        self.clients.readers.stop_waiting(key)
    }

    /// Whether a read has reached the end of the history, and waits for new messages.
    pub(crate) fn is_read_waiting(&self, key: Key) -> bool {
        self.clients.readers.is_read_waiting(key)
    }

    /// Returns where the read was waiting, if it had reached the end of the history.
    pub(crate) fn end_read(&mut self, cx: &mut Cx, key: Key) -> Option<(Resume, Cursor)> {
        self.clients.readers.end_read(&mut self.shared.bus(cx), key)
    }
}
