//! Disaster recovery: an operator's request to start a new Raft group from this node's files, after the storage has lost its majority.
//!
//! The node first asks the other members what data they have, and assumes that one that does not respond may have some. It then has the new
//! group recorded in the cluster's control log, and only afterwards changes its files. So a recovery that is interrupted, or loses against
//! a concurrent one, destroys nothing.

use std::collections::BTreeMap;

use super::context::Context;
use super::peer::{Inventory, PeerMessage};
use super::replica::Replica;
use crate::protocol::Founding;

/// The term of a probe that does not come from a leader.
const RECOVERY_TERM: u64 = 0;
/// How long live members get to respond. One without a replica reads its store first.
const POLL_MS: u64 = 10_000;

pub(super) struct Recovery {
    ticket: u64,
    /// Whether the operator accepts that data is left behind.
    discards_data: bool,
    stage: Stage,
}

enum Stage {
    /// The response of each member that was live at the start.
    Polling {
        until: u64,
        responses: BTreeMap<u64, Option<Inventory>>,
    },
    Recording(Founding),
}

impl Recovery {
    pub(super) fn start(cx: &mut Context<'_>, ticket: u64, discards_data: bool) -> Recovery {
        let mut responses = BTreeMap::new();
        for (node, session) in cx.peers() {
            cx.send(session, &PeerMessage::Probe { term: RECOVERY_TERM, checkpoint: None });
            responses.insert(node, None);
        }
        Recovery { ticket, discards_data, stage: Stage::Polling { until: cx.now + POLL_MS, responses } }
    }

    pub(super) fn ticket(&self) -> u64 {
        self.ticket
    }

    pub(super) fn on_inventory(&mut self, node: u64, inventory: Inventory) {
        if let Stage::Polling { responses, .. } = &mut self.stage {
            responses.entry(node).or_default().get_or_insert(inventory);
        }
    }

    /// When the poll ends. `None` afterwards.
    pub(super) fn deadline(&self) -> Option<u64> {
        match &self.stage {
            Stage::Polling { responses, .. } if responses.values().all(Option::is_some) => Some(0),
            Stage::Polling { until, .. } => Some(*until),
            Stage::Recording(_) => None,
        }
    }

    /// Why this node must not recover with what it has, if it must not.
    pub(super) fn refusal(&self, cx: &Context<'_>, own: Inventory, replica: Option<&Replica>) -> Option<String> {
        let Stage::Polling { responses, .. } = &self.stage else {
            debug_assert!(false, "a recovery is decided twice");
            return None;
        };
        let leading = responses.iter().find(|(_, found)| **found == Some(Inventory::Leading)).map(|(node, _)| *node);
        // A node that runs alone loses nothing, and a restored backup needs new cursors.
        let is_alone = cx.peers().next().is_none();
        if !is_alone && let Some(node) = leading.or(replica.and_then(Replica::leader)) {
            return Some(format!("it is working, with node {node:016x} as its leader"));
        }
        // A live member that has not responded may be the leader.
        if let Some((node, _)) = cx.peers().find(|(node, _)| responses.get(node).is_none_or(Option::is_none)) {
            return Some(format!(
                "node {node:016x} has not responded; retry when it has checked its files, or stop it"
            ));
        }
        if own == Inventory::Unknown {
            return Some("this node cannot open its files; see its log".to_owned());
        }

        let open = |node| match responses.get(&node) {
            Some(Some(Inventory::Data { open, .. })) => *open,
            _ => None,
        };
        let has_majority = match (replica, own) {
            (Some(replica), _) => !is_alone && replica.has_majority(open),
            (None, Inventory::Data { .. }) => false,
            // This node does not know the voters, but two open replicas can decide for themselves.
            (None, _) => responses.keys().filter_map(|node| open(*node)).count() >= 2,
        };
        if has_majority {
            return Some("it is working, and a majority of its replicas is electing a leader".to_owned());
        }

        if self.discards_data {
            return None;
        }
        let own_last = match own {
            Inventory::Data { last, .. } => Some(last),
            Inventory::Leading => return None,
            _ => None,
        };
        let with_data = responses.iter().filter_map(|(node, found)| match found {
            Some(Inventory::Data { last, .. }) => Some((*last, *node)),
            _ => None,
        });
        if let Some((_, node)) = with_data.max().filter(|(last, _)| Some(*last) > own_last) {
            return Some(format!("node {node:016x} has newer data; recover there"));
        }

        // A node without data would start an empty store, so it must not recover while another member may have the data.
        let has_data = own_last.is_some();
        let mut others = cx.view.members.iter().filter(|member| member.node != cx.view.node);
        let (node, why) = others.find_map(|member| {
            let why = match responses.get(&member.node).copied().flatten() {
                Some(Inventory::Unknown) => "cannot open its files",
                Some(Inventory::Unusable) if !has_data => "has files that are damaged or from another storage",
                None if !has_data => "is down",
                _ => return None,
            };
            Some((member.node, why))
        })?;
        Some(format!(
            "node {node:016x} {why}, and may have data that this node lacks; repair it and retry, or {DISCARD_HINT}"
        ))
    }

    pub(super) fn discards_data(&self) -> bool {
        self.discards_data
    }

    pub(super) fn on_proposed(&mut self, founding: Founding) {
        self.stage = Stage::Recording(founding);
    }

    pub(super) fn proposed(&self) -> Option<Founding> {
        match self.stage {
            Stage::Recording(founding) => Some(founding),
            Stage::Polling { .. } => None,
        }
    }
}

pub(super) const DISCARD_HINT: &str = "continue without that data with --discard-data (?discardData=true)";
