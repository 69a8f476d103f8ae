//! Opening, defining or deleting a channel, and rechecking rights, each take several asynchronous steps.
//! This file passes the result of each step to the request that waits for it.

use crate::broker::Broker;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{DEFINE, DELETE, Key, Notification, RECHECK, Tag};
use crate::broker::channels::Parts;
use crate::broker::channels::define::DefineRequests;
use crate::broker::channels::delete::DeleteRequests;
use crate::broker::history::event::HistorySummary;
use crate::broker::parts::{Requests, Settings};
use crate::context::Cx;
use crate::model::storage::StorageError;
use crate::peer_message::Ticket;
use crate::peer_message::engine::{Existence, OpenCaller};

impl Broker {
    pub(in crate::broker) fn with_defines(
        &mut self,
        cx: &mut Cx,
        run: impl FnOnce(&mut DefineRequests, &mut Bus, &mut Parts),
    ) {
        let Broker { shared, requests, settings, .. } = self;
        let Requests { defines, control, relays, openings, .. } = requests;
        let Settings { namespaces, .. } = settings;
        run(defines, &mut shared.bus(cx), &mut Parts { control, relays, openings, namespaces });
    }

    pub(in crate::broker) fn with_deletes(
        &mut self,
        cx: &mut Cx,
        run: impl FnOnce(&mut DeleteRequests, &mut Bus, &mut Parts),
    ) {
        let Broker { shared, requests, settings, .. } = self;
        let Requests { deletes, control, relays, openings, .. } = requests;
        let Settings { namespaces, .. } = settings;
        run(deletes, &mut shared.bus(cx), &mut Parts { control, relays, openings, namespaces });
    }

    pub(super) fn on_step_done(&mut self, cx: &mut Cx, tag: Tag, result: Notification) {
        match tag.adapter {
            DEFINE => self.with_defines(cx, |defines, bus, parts| defines.on_step(bus, parts, tag, result)),
            DELETE => self.with_deletes(cx, |deletes, bus, parts| deletes.on_step(bus, parts, tag, result)),
            RECHECK => self.requests.rechecks.on_relayed(&mut self.shared.bus(cx), tag.key, result),
            other => debug_assert!(false, "{other:?} is an adapter"),
        }
    }

    /// The store has said whether a channel exists.
    pub(super) fn on_opened(
        &mut self,
        cx: &mut Cx,
        caller: OpenCaller,
        result: Result<Existence, StorageError>,
        history: Option<HistorySummary>,
    ) {
        let bus = &mut self.shared.bus(cx);
        match caller {
            OpenCaller::FirstUse(number) => {
                self.requests.openings.on_opened(bus, number, result);
                self.requests.openings.advance(bus, &mut self.requests.control, &self.settings.namespaces);
            }
            OpenCaller::Definition(key) => {
                self.with_defines(cx, |defines, bus, parts| defines.on_opened(bus, parts, Key(key), result))
            }
            OpenCaller::Description(ticket, channel) => self.requests.statistics.on_opened(
                bus,
                Ticket(ticket),
                channel,
                result == Ok(Existence::Absent),
                history,
            ),
        }
    }
}
