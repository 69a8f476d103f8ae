//! An operator's request to continue from this node's files.
//!
//! The node first asks its peers whether one of them has more. It then has the new group recorded in the control log, and only
//! afterwards changes its files. So a recovery that is interrupted, or loses against another, destroys nothing.

use std::collections::BTreeSet;

use super::context::Context;
use super::peer::{Holding, PeerMessage, Report};
use crate::protocol::Founding;

/// The term of a probe that does not come from a leader.
pub(super) const RECOVERY_TERM: u64 = 0;
/// Peers that take longer to report are not considered.
const POLL_MS: u64 = 3_000;

pub(super) struct Recovery {
    ticket: u64,
    stage: Stage,
}

enum Stage {
    /// `best` is the last entry and the id of the peer with the longest log.
    Polling {
        until: u64,
        silent: BTreeSet<u64>,
        best: Option<((u64, u64), u64)>,
    },
    Recording(Founding),
}

impl Recovery {
    pub(super) fn start(cx: &mut Context<'_>, ticket: u64) -> Recovery {
        let mut silent = BTreeSet::new();
        for (node, session) in cx.peers() {
            cx.send(session, &PeerMessage::Probe { term: RECOVERY_TERM, checkpoint: None });
            silent.insert(node);
        }
        Recovery { ticket, stage: Stage::Polling { until: cx.now + POLL_MS, silent, best: None } }
    }

    pub(super) fn ticket(&self) -> u64 {
        self.ticket
    }

    pub(super) fn on_report(&mut self, report: &Report) {
        if let Stage::Polling { silent, best, .. } = &mut self.stage {
            silent.remove(&report.node);
            if let Holding::Replica { last, .. } = report.holding {
                *best = (*best).max(Some((last, report.node)));
            }
        }
    }

    /// When the poll ends. `None` afterwards.
    pub(super) fn deadline(&self) -> Option<u64> {
        match &self.stage {
            Stage::Polling { silent, .. } if silent.is_empty() => Some(0),
            Stage::Polling { until, .. } => Some(*until),
            Stage::Recording(_) => None,
        }
    }

    /// A peer whose log goes beyond the entry with this term and index.
    pub(super) fn better_node(&self, own_last: (u64, u64)) -> Option<u64> {
        match self.stage {
            Stage::Polling { best: Some((last, node)), .. } if last > own_last => Some(node),
            _ => None,
        }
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
