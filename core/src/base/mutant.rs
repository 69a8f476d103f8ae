//! One-line faults that can be enabled to check that the simulators detect them.
//!
//! They exist only with the feature `mutants`, which servers do not enable. This list is released and cannot grow.

faults! {
    $ mutant;
    /// An injectable fault.
    pub enum Mutant;

    /// Faults of the cluster, with their descriptions.
    MUTANTS {
        DecidesInSealedEpoch, "a home decides before its epoch is open";
        SealsAtOnce, "a shard seals an epoch while others may still decide in it";
        ForgetsStamps, "reports leave out the places in the queue";
        ForgetsSeats, "reports leave out the seats";
        SpendsNoTurns, "turns that were given before homes move are not used";
        TurnsSeatNobody, "a message whose turn comes before word of its receiver's seat is dropped";
        RepliesOvertake, "a reply does not wait for its sender's earlier requests";
        AsksNothingAgain, "what is open is not asked again in a new epoch";
        OpensEarly, "an epoch is open when the first other node has reported";
        IgnoresLingering, "seats of lives that may still have clients are given away";
        ServesWithoutLease, "reads and decisions are made without a lease";
        HidesInterestFromNewcomers, "a new node is not told which channels have clients here";
        NotesInterestEarly, "a node says that it knows of an interest before its shards do";
        SeatsUnannounced, "a client gets its 101 before other nodes know of it";
        DropsLeave, "a home is not told that a client of another node has left";
        ForgetsTellAbroad, "a message is not carried to other nodes";
        AnswersBeforeEverywhere, "a change is answered when it is agreed on, not when it is applied everywhere";
        KeepsClientsWhenOut, "a node that was counted out keeps its clients";
        AppliesRepeats, "a change that is proposed again is applied again";
        DropsMailOnReconnect, "mail that was not acknowledged is not sent again";
        TakesMailTwice, "mail that is sent again is taken again";
        NeverExpires, "a home forgets its countdowns when homes move";
        ExpiresOnceOnly, "a channel whose deletion the cluster refused when its time was over is forgotten";
        ExpiresByOwnClockAlone, "a home asks nobody whether a channel was used";
        CountsOnlyHere, "the number of clients is that of one node";
        HearsEarlierLives, "what a sibling said before the node was counted out counts afterwards";
        AsksForSeatsTwice, "a seat that is asked for in an epoch is asked for again when it opens";
        TakesOldLifeForNew, "a node that has not heard of its end is taken for one that lives again";
        TrustsOldMeetings, "a voter counts as gone for good because of who was at its address before the leader was lost";
        ReadyEarly, "a node says that it is ready before all its shards serve";
        StaysClosed, "a shard that let its clients go for want of a lease opens no more when the lease goes on";
        AnswersForTheDead, "a gate takes what is for a shard of a node that has died for its own";
        ForgetsCredit, "a message from another node is never credited";
        AppendsUnreadable, "a leader appends what an older member cannot read";
    }
    /// Faults of histories, with their descriptions.
    OF_HISTORIES {
        ReleasesBeforeTheHeirHasIt, "readers get a kept message before the heir has it";
        ConfirmsEarly, "a sender gets its receipt when a message has its number, not when it is released";
        ConfirmsRepeatsEarly, "a message that comes again is confirmed though its heir does not have it yet";
        ShowsUnreleased, "a reader who resumes is given what the heir does not have yet";
        ServesBeforeTheHeirHasAll, "a home serves a history before its heir has the whole copy";
        LeavesOldCopies, "nodes that are neither home nor heir any more keep their copies";
        KeepsWhatIsNotConfirmed, "what no home has confirmed is not sent again when homes move";
        BeginsUnderTheOldName, "a history that begins anew has the name of the old one";
        LeavesReadersWhereTheyAre, "readers do not ask how they go on when homes have moved";
        TrimsUnreleased, "limits push out messages that are not released yet";
        CallsWithoutLease, "a home that is cut off goes on calling receivers";
        CallsUnmarked, "a hook sends what the heir does not know of";
        ForgetsMarks, "whoever gets a copy of a history is not told how far its hooks have come";
        PlansAnew, "a request that is sent again holds what has come meanwhile as well";
    }
    /// Faults of presence channels, with their descriptions.
    OF_PRESENCE {
        RemembersTheDead, "users whose node has died stay on the channel";
        CallsNoRoll, "a shard with its first client on a channel asks nobody who else is there";
        LeavesInSilence, "other shards are not told that a client has gone";
        CountsClients, "a user who has gone with one of two clients counts as gone";
    }
}
