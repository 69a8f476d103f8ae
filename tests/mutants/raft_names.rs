//! The names of Raft's mutants: deliberate bugs that the tests must detect.
//!
//! Tests import this file as `wrs_tests::raft_mutation`. In the copy that `scripts/mutants` writes, it is a module of `wrs-raft`
//! instead. A few mutants are bugs of a driver or an application, and are implemented in the simulator.

use core::cell::Cell;

std::thread_local! {
    static ON: Cell<Option<Mutant>> = const { Cell::new(None) };
}

/// Switches one mutant on for this thread, or all off with `None`.
pub fn switch_on(mutant: Option<Mutant>) {
    ON.set(mutant);
}

/// Whether a mutant is switched on.
#[must_use]
pub fn is_on(mutant: Mutant) -> bool {
    ON.get() == Some(mutant)
}

macro_rules! mutants {
    ($($name:ident, $bug:literal, $what:literal;)*) => {
        /// An injected bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $(#[doc = $what] $name,)*
        }

        /// Every mutant, with the id of the bug in another library that it models, and a description.
        /// `raft/tests/README.md` lists the bugs.
        pub const MUTANTS: &[(Mutant, &str, &str)] = &[$((Mutant::$name, $bug, $what),)*];
    };
}

mutants! {
    CommitsOldTerms, "E1", "commits entries of earlier terms by counting";
    NeverChecksQuorum, "E5", "a leader without a quorum does not step down";
    SilentToOldTerms, "E3", "messages from an earlier term get no response";
    PreVoteRefusalsHideTerm, "E4", "a rejected pre-vote does not report the higher term";
    ForgetsVoteInTerm, "E6", "stepping down within a term forgets the vote";
    VotesBeforeDurable, "E6", "a vote is sent before it is durable";
    AsksBeforeDurable, "E6", "a candidate requests votes before its own is durable";
    AcksBeforeDurable, "R8", "entries are acknowledged before they are durable";
    CountsStaleWords, "E7", "a granted pre-vote counts as a vote";
    KeepsWordsOfPreVote, "E7", "pre-vote responses are kept for the election";
    DeafToLaterTermsInAnswers, "E8", "a leader ignores a higher term in a response";
    VotesForShorterLogs, "E1", "a vote is granted to a candidate whose log is behind";
    VotesTwice, "E6", "a node votes twice in a term";
    ElectedByHalf, "R7", "half of the voters count as a majority";
    JointVoteByIncoming, "M5", "in a joint configuration only the incoming half elects";
    CampaignsInSameTerm, "E6", "a candidate does not raise the term";
    TruncatesOnMatch, "R1", "entries after a matching append are truncated although they do not conflict";
    HeartbeatCommitsUnmatched, "R2", "a heartbeat carries the whole commit index";
    CommitsUnverified, "R3", "a follower commits what the append did not verify";
    IgnoresSessions, "R4", "responses from an earlier membership count";
    HearsOtherIncarnations, "R5", "responses from another incarnation of a member count";
    VotesKnowingNothing, "R5", "a node that was reset votes before it has any state";
    JoinsWithOldSnapshots, "R5", "a member that was reset accepts a snapshot from before its membership";
    NeverStepsBack, "R6", "the leader does not probe an earlier index after a rejection";
    CommitsWithMinority, "R7", "an entry commits with one voter too few";
    JointCommitsByIncoming, "M5", "in a joint configuration only the incoming half commits";
    CutKeepsMarks, "R8", "a pending write marks entries as durable that were truncated meanwhile";
    CutKeepsStable, "R8", "a truncation does not lower the durable index";
    CutKeepsWritten, "R8", "entries that replace truncated ones are not written";
    LeaderCountsUnwritten, "R9", "a leader counts its own entries before they are durable";
    SkipsPrevTerm, "R1", "an append is accepted without checking the previous term";
    KeepsConflicts, "R1", "an existing entry with another term counts as a match";
    WindowNeverFrees, "S2", "the window of a peer is never freed";
    ProbeStaysPaused, "R6", "a heartbeat response does not resume a paused probe";
    BelievesNext, "R4", "an acknowledgement counts for everything that was sent";
    NoEntryOfOwnTerm, "L1", "a new leader appends no entry of its term";
    ChangesBeforeOwnTerm, "M1", "a new leader proposes a change before the one in its log is applied";
    CampaignsWithUnappliedChange, "M2", "a node campaigns although a committed change is unapplied";
    VolatileCommit, "M2", "the commit index is not written";
    NeverLeavesJoint, "M3", "a joint configuration is not left automatically";
    LearnersRefuseVotes, "M4", "a learner does not vote";
    LearnersCampaign, "M4", "a learner campaigns";
    SnapshotHasNewestConf, "M5", "a snapshot carries the configuration in force, not that of its index";
    RestoreKeepsConf, "M5", "a received snapshot leaves the configuration as it was";
    RemovedLeaderStays, "M6", "a removed leader does not step down";
    RemovalLocksGroup, "M6", "a node that rejects a vote does not report its commit index";
    TwoChangesAtOnce, "M1", "a change is proposed while another is not applied";
    JumpsWithoutJoint, "M1", "several voters change in one step";
    SnapshotKeepsTail, "S1", "a snapshot keeps a log that contradicts it";
    SnapshotNeverEnds, "S2", "a peer stays in the state of needing a snapshot";
    TakesStaleSnapshots, "S3", "a snapshot from before the commit index is accepted";
    AppliesUnwritten, "D4", "entries are applied before they are durable";
    CompactsUnapplied, "S3", "the log is compacted beyond what is applied";
    SnapshotAppliedEarly, "S3", "a snapshot counts as applied before it is durable";
    ReadsBeforeOwnTerm, "L1", "a leader serves reads before it has committed in its term";
    OldEchoesConfirmReads, "L2", "a heartbeat response from an earlier round confirms a read";
    LeaseFromReceipt, "L3", "a lease counts from the receipt of a heartbeat response";
    LeaseSurvivesTransfer, "L3", "a lease continues after a leadership transfer";
    LeaseTooLong, "L3", "a lease outlasts the promise that it rests on";
    FollowersReadAlone, "L1", "a follower serves a read without asking the leader";
    FailedWriteCounts, "D3", "a failed write counts as done";
    TermAfterEntries, "R8", "a record with entries leaves out the new term";
    CutMeansFailed, "figure 8", "a truncated proposal is reported as failed";
    UncommittedNeverFalls, "", "the count of uncommitted bytes never falls";
    RestartForgetsChanges, "M2", "changes that are in force at startup block elections";
    ReadsMissShrinking, "L2", "reads are not checked again when the configuration shrinks";
    SettlesEarly, "", "a proposal is reported as committed one entry early";
    CommitsBeforeAccepting, "", "a single in-memory node reports a proposal as committed before it reports it as accepted";
    ChunksUnchecked, "S3", "the checksum of a snapshot's chunk is not verified";
    WholeUnchecked, "S3", "the checksum of a whole snapshot is not verified";
    TakesAnyOffset, "S3", "a chunk of a snapshot is accepted at any offset";
    ResumesTooFar, "S3", "after a restart, one byte too many of a snapshot counts as received";
    ResumeTrustsLength, "S3", "after a restart, a torn prefix of full length counts as the snapshot";
    SenderNeverGoesBack, "S3", "the sender of a snapshot does not rewind for a receiver that has restarted";
    SenderDoneEarly, "S2", "the sender of a snapshot finishes one chunk early";
    MemoryComesBack, "R5", "(driver) a node without storage restarts as the same member";
    ReadsServedEarly, "L1", "(driver) a read is served before its index is applied";
    RequestsRepeat, "", "(application) a repeated request takes effect again";
}
