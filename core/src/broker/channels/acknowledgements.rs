//! Delays this shard's acknowledgement of catalogue changes while it revokes a token or a user, or deletes all channels.
//!
//! Closing many connections takes several iterations of the event loop, and such a change must not be confirmed before that.

#[derive(Debug, Default)]
pub(in crate::broker) struct Acknowledgements {
    /// The revocations whose connections are not all closed yet.
    revocations: usize,
    /// The latest change that waits for them. Acknowledging it covers the earlier ones.
    held: Option<u64>,
    /// Whether the link to Redis (the engine) also waits for an acknowledgement.
    owes_engine: bool,
}

impl Acknowledgements {
    pub(in crate::broker) fn begin_revocation(&mut self) {
        self.revocations += 1;
    }

    /// Returns the change to acknowledge now, if any.
    pub(in crate::broker) fn end_revocation(&mut self) -> Option<u64> {
        debug_assert!(self.revocations > 0, "no revocation is in progress");
        self.revocations = self.revocations.saturating_sub(1);
        self.held.take_if(|_| self.revocations == 0)
    }

    /// Like [`Acknowledgements::begin_revocation`], for an update from the engine's link, which sends one at a time.
    pub(in crate::broker) fn begin_engine_revocation(&mut self) {
        self.begin_revocation();
        self.owes_engine = true;
    }

    /// Returns true once that update may be acknowledged.
    pub(in crate::broker) fn take_due_for_engine(&mut self) -> bool {
        self.revocations == 0 && std::mem::take(&mut self.owes_engine)
    }

    /// Returns whether the change with this number has to wait.
    pub(in crate::broker) fn hold(&mut self, number: u64) -> bool {
        if self.revocations > 0 {
            self.held = self.held.max(Some(number));
        }
        self.revocations > 0
    }
}
