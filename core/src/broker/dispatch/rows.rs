//! Passes on the messages from Redis about presence and feed occupancy. Redis stores each such list as a *set* of *rows*.

use crate::broker::Broker;
use crate::context::Cx;
use crate::model::row_set::RowSet;
use crate::peer_message::rows::RowsMessage;
use crate::redis::{CREDIT_STEP, Content};

impl Broker {
    pub(super) fn on_rows(&mut self, cx: &mut Cx, message: RowsMessage) {
        let bus = &mut self.shared.bus(cx);
        bus.common.uncredited_rows += message.cost();
        if bus.common.uncredited_rows >= CREDIT_STEP {
            let credit = std::mem::take(&mut bus.common.uncredited_rows);
            bus.send_to_engine(Content::Credit(credit));
        }
        match message {
            RowsMessage::Changes { channel, sync_id, rows, is_complete, link_bytes } => {
                self.session.presence.on_rows(bus, channel, sync_id, &rows, is_complete, link_bytes)
            }
            RowsMessage::Page { set, ticket, page } => {
                let page = page.filter(|_| !bus.is_withheld(set.name().namespace()));
                match set {
                    RowSet::Presence(_) => self.session.presence.on_page(bus, ticket, page),
                    RowSet::Occupancy(..) => self.session.feeds.on_occupancy_page(bus, ticket, page),
                }
            }
            RowsMessage::Recorded(feed, records) => self.session.feeds.count_records(feed, records),
        }
    }
}
