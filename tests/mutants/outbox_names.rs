//! The names of the forwarder's mutants: deliberate bugs that its simulation must detect.
//!
//! The simulation includes this file. In the copy that `scripts/mutants` writes, it is a module of `wrs-outbox` instead.

#![allow(dead_code, unreachable_pub, reason = "the other half of its users is in the copy")]

use std::cell::Cell;

thread_local! {
    static ON: Cell<Option<Mutant>> = const { Cell::new(None) };
}

/// Switches one mutant on for this thread, or all off with `None`.
pub fn switch_on(mutant: Option<Mutant>) {
    ON.set(mutant);
}

/// Whether a mutant is switched on.
pub fn is_on(mutant: Mutant) -> bool {
    ON.get() == Some(mutant)
}

macro_rules! mutants {
    ($($name:ident, $what:literal;)*) => {
        /// An injected bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $(#[doc = $what] $name,)*
        }

        /// Every mutant.
        pub const ALL: &[Mutant] = &[$(Mutant::$name),*];
    };
}

mutants! {
    FloorIsCursor, "The floor passes every id that has been read.";
    ForgetsStragglers, "A transaction that stays open gets no floor of its own.";
    FloorStaysAboveStraggler, "The floor is not lowered when a straggler has ended.";
    StragglerHoldsFloor, "An open transaction holds the floor of every read.";
    MissesLowRows, "The floor stays above a row whose error was cleared.";
    IgnoresOccupiedLanes, "New rows do not wait behind a lane.";
    NoDeadline, "A request outlives the lease.";
    WaitsForSlowChannel, "Every request waits for its slowest channel.";
    SendsUnclaimed, "Rows are sent without a claim.";
    PollsWhenIdle, "An idle forwarder does not wait in the database.";
    NeverOffers, "A node without storage keeps the lease.";
    TrustsInheritedLanes, "Waiting rows are repeated as new ones after a crash.";
    MissesLateRowInLane, "A lane is read from above a row that has entered it late.";
    PauseGrowsForever, "The pause of a stuck lane has no limit.";
    GroupHoldsChannel, "A full group holds up its channel.";
    LeavesClosedChannel, "A row moves to its group's lane, past earlier rows in the channel's.";
    RefusalKeepsDoubt, "A row stays marked as sent after a clear refusal.";
    ReportsUnpublishedAsUnknown, "An unknown outcome is logged although the row is then refused.";
    RowIsOutage, "A statement that a row makes fail counts as an outage.";
    ReleasesUnsettledClaim, "A release deletes the claim of rows in flight.";
    GuestKeepsLease, "An installation does not ask a guest for the lease.";
    MergeLosesTable, "The table does not follow a merge.";
    RestoredTakesTable, "A restored installation takes a table without an owner.";
    IgnoresOwner, "Any server takes a free lease.";
    CancelPassesItsGroup, "A cancel is sent before the earlier rows of its round.";
    CancelPurgesNothing, "A waiting cancel leaves the earlier rows of its group.";
    CancelPassesOtherRound, "A cancel does not wait for an earlier row that another round is sending.";
    PassesWaitingCancel, "A message does not wait for a cancel of its group.";
    RecheckWaits, "A recheck waits behind the rows of its channel.";
    OneRowFailsAll, "A row whose deletion fails blocks every channel of its statement.";
}
