//! Loads the catalogue (the channel definitions) of a starting node in steps, so that a large one does not block the event loop.
//!
//! A *step* is the limited number of changes that one iteration may apply while the node is not *live*, that is, not yet a serving
//! member of its cluster. If more changes are left, the control plane pauses until all are applied, so that it never decides on an
//! incomplete catalogue. Links to other nodes and health checks are served meanwhile.
//!
//! A live node applies its changes at once. It serves clients, which must not see a part of a snapshot, and its lease needs the control
//! plane.

use crate::base::allowance::{next_iteration, step_size};
use crate::base::time::Time;
use crate::broker::Restoration;
use crate::broker::bus::interface::ControlRequest;
use crate::protocol::io::Io;

/// A pause of the control plane.
#[derive(Debug)]
pub(super) struct Pause {
    pub(super) since: Time,
    /// Operators' requests that wait for the complete catalogue. Each belongs to a pending API request, which limits their number.
    pub(super) requests: Vec<ControlRequest>,
}

#[derive(Debug, Default)]
pub(super) struct Loading {
    /// The number of changes applied in the current step.
    applied: usize,
    /// When the last change was applied.
    changed_at: Time,
    restoration: Option<Box<Restoration>>,
    pause: Option<Pause>,
}

impl Loading {
    #[inline]
    pub(super) fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    pub(super) fn start_step(&mut self) {
        self.applied = 0;
    }

    /// When the next step is due. Other inputs do not delay it.
    pub(super) fn next_step(&self) -> Time {
        next_iteration(self.changed_at)
    }

    /// How many more changes may be applied in this iteration.
    pub(super) fn budget(&self, io: &Io) -> usize {
        let is_live = io.broker.members().node_of(io.broker.addr().0).is_some();
        if is_live { usize::MAX } else { step_size(io.cx.config.list_chunk).saturating_sub(self.applied) }
    }

    /// Records applied changes, and pauses the control plane if they have used up the budget.
    pub(super) fn spend(&mut self, io: &Io, changes: usize) {
        self.applied = self.applied.saturating_add(changes);
        self.changed_at = io.cx.now;
        if self.budget(io) == 0 {
            self.pause.get_or_insert(Pause { since: io.cx.now, requests: Vec::new() });
        }
    }

    pub(super) fn start_restoring(&mut self, restoration: Restoration) {
        self.restoration = Some(Box::new(restoration));
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.restoration.is_some()
    }

    /// Applies the next part of the snapshot. Returns the snapshot's number once all of it is applied.
    pub(super) fn continue_restoring(&mut self, io: &mut Io) -> Option<u64> {
        let budget = self.budget(io);
        let (restoration, mut left) = (self.restoration.as_mut()?, budget);
        let is_done = io.broker.restore(&mut io.cx, restoration, &mut left);
        self.spend(io, budget - left);
        self.restoration.take_if(|_| is_done).map(|restoration| restoration.number())
    }

    /// Keeps an operator's request for the end of the pause. Returns any other request.
    pub(super) fn hold(&mut self, request: ControlRequest) -> Option<ControlRequest> {
        match (&mut self.pause, request) {
            (Some(pause), request @ ControlRequest::Operate { .. }) => pause.requests.push(request),
            (_, request) => return Some(request),
        }
        None
    }

    pub(super) fn end_pause(&mut self) -> Option<Pause> {
        self.pause.take()
    }
}
