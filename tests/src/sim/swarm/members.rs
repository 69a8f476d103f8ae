//! The subscribers of a channel, and the lists of users that they keep.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::App;
use super::plan::{Feature, Spec};
use crate::sim::stage::{Check, ensure, text};

#[derive(Default)]
struct Member {
    server: usize,
    is_connected: bool,
    was_disconnected: bool,
    was_reported_absent: bool,
    /// The users that it takes to be present.
    list: Option<BTreeSet<String>>,
}

/// The users who subscribe to a channel.
#[derive(Default)]
pub(super) struct Members(RefCell<BTreeMap<String, Member>>);

impl Members {
    pub(super) fn connected(&self) -> BTreeSet<String> {
        self.0.borrow().iter().filter(|(_, member)| member.is_connected).map(|(user, _)| user.clone()).collect()
    }

    pub(super) fn lists(&self) -> Vec<BTreeSet<String>> {
        self.0.borrow().values().filter_map(|member| member.list.clone()).collect()
    }

    pub(super) fn record_server(&self, user: &str, server: usize) {
        self.0.borrow_mut().entry(user.to_owned()).or_default().server = server;
    }

    pub(super) fn on_frame(&self, user: &str, frame: &Value) {
        let mut members = self.0.borrow_mut();
        let member = members.entry(user.to_owned()).or_default();
        match frame["event"].as_str() {
            Some("open") => member.is_connected = true,
            Some("close") => *member = Member { was_disconnected: true, ..Member::default() },
            Some("presence") => member.list = Some(users_of(&frame["users"])),
            Some("join") => _ = member.list.get_or_insert_default().insert(text(&frame["user"])),
            Some("leave") => _ = member.list.get_or_insert_default().remove(&text(&frame["user"])),
            _ => {}
        }
    }

    pub(super) fn record_leave(&self, app: &App, spec: &Spec, user: &Value) {
        let mut members = self.0.borrow_mut();
        let Some(member) = members.get_mut(&text(user)) else { return };
        // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: the users of a stalled relay leave and join again.
        let may_leave = spec.has(Feature::Shared) && app.timeline.may_evict_relay(member.server, app.stage.now());
        member.was_reported_absent |= !may_leave;
    }

    /// Invariant: a user who stays connected never leaves.
    pub(super) fn check(&self) -> Check {
        for (user, member) in self.0.borrow().iter() {
            ensure!(
                member.was_disconnected || !member.was_reported_absent,
                "{user} has left, but was always connected"
            );
        }
        Ok(())
    }
}

pub(super) fn users_of(rows: &Value) -> BTreeSet<String> {
    rows.as_array().into_iter().flatten().map(|row| text(&row["user"])).collect()
}
