//! The names and descriptions of the core's mutants: deliberate faults that the simulators must detect.
//!
//! Tests import this file as `wrs_tests::mutation`. In the copy that `scripts/mutants` writes, it is a module of the core instead,
//! which the tests' crate re-exports.

std::thread_local! {
    static ON: std::cell::Cell<Option<Mutation>> = const { std::cell::Cell::new(None) };
}

/// Enables one fault on this thread, or disables all. This has an effect only in the copy.
pub fn switch_on(fault: Option<Mutation>) {
    ON.set(fault);
}

/// Returns the fault that is enabled on this thread.
pub fn active() -> Option<Mutation> {
    ON.get()
}

/// Defines `Mutation`, and one list of faults with their descriptions for each simulator.
macro_rules! faults {
    ($($(#[$doc:meta])* $list:ident { $($name:ident, $what:literal;)* })*) => {
        /// An injectable fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutation {
            $($(#[doc = $what] $name,)*)*
        }

        $($(#[$doc])*
        pub const $list: &[(Mutation, &str)] = &[$((Mutation::$name, $what),)*];)*
    };
}

faults! {
    /// Faults in the timing of evictions, with their descriptions.
    OF_EVICTIONS {
        EvictsAtLeaseEnd, "a node is evicted as soon as its lease has expired, before it can reconnect";
        EvictsDuringLease, "a node is evicted as soon as its link is closed";
        WaitsForKilledNode, "a node whose link was closed gets as much time as a silent one";
        KeepsIdleClientsInOutage, "an idle shard of a node that is cut off does not close its clients";
        ExpiresAfterOutage, "the time in which no client could connect counts towards a channel's timeout";
        WaitsForSilentNode, "a silent link never times out";
    }
    /// Faults that lose acknowledged messages in ordinary operation, with their descriptions.
    OF_RETENTION {
        EvictsAfterOwnStall, "a leader that was paused or cut off evicts the nodes that it did not hear meanwhile";
        EndsSessionInOutage, "a node without a leader ends its session, although no other node has evicted it";
        SkipsHandover, "a stopping node stays primary and replica until it is gone";
        LeavesDuringHandover, "a stopping node leaves before its histories have been copied";
        ReportsReplicatedEarly, "a shard reports its histories as replicated as soon as the epoch opens";
        ReadyBeforeReplication, "a returning node is ready before histories have two copies";
        KeysEvictMessages, "idempotency keys are never evicted, so messages are";
        KeysNeverExpire, "an idle history keeps its idempotency keys and sender counters";
        SplitsMemoryEvenly, "each shard may use only an equal part of the history memory";
    }

    /// Faults of presence on channels of the catalogue, with their descriptions.
    OF_CATALOGUE_PRESENCE {
        LeavesAtOnce, "a user leaves as soon as its last connection closes";
        LingersForever, "a closed connection never leaves the list";
        ShowsOldestInfo, "a user's info does not follow its newest token";
    }

    /// Faults of presence state, with their descriptions.
    OF_PRESENCE_STATE {
        DropsMergedState, "an update is dropped while an earlier one waits for the end of its interval";
        SkipsStateInterval, "every update of a state is published at once";
        ListsUnpublishedState, "a page of members carries states that have not been broadcast yet";
        SyncsWithoutStates, "a shard ignores the states in the pages of its presence sync";
        DropsEarlyState, "a state that arrives before its member's join has been applied is dropped";
        StateLingers, "the state of a closed connection stays until its user leaves";
        KeepsStatesOfDeadNode, "watchers are not told that the states of an evicted node are gone";
        SkipsStatesAfterPause, "a slow watcher resumes without the states that it has missed";
    }

    /// Faults of a channel's directory, with their descriptions.
    OF_DIRECTORY {
        ConfirmsBeforeRoutes, "a subscription is confirmed before the other shards with subscribers know of it";
    }

    /// Faults of the passes before and after an epoch opens, with their descriptions.
    OF_EPOCHS {
        KeepsOldClients, "an owner keeps the clients and the queue of the last epoch";
        WaitsForAdoption, "an owner has no state for a channel until the pass through the catalogue reaches it";
    }

    /// Faults that need more histories and interests than one step or window holds, with their descriptions.
    OF_HANDOVERS {
        ForgetsEntrance, "a subscription that waits at the entrance never gets its turn";
        SendsNoWakeUps, "a message waits until it is the turn of its channel's live groups";
        ServesBeforeRoutes, "a new node admits clients before it knows the interests of the other nodes";
        KeepsWithdrawnInterest, "a new node applies a reported interest that has been withdrawn meanwhile";
        StopsDeparturesAtOpening, "the pass that drops the interests of an ended node stops when the epoch opens";
    }

    /// The rules of 0.10 under which a load that never ends starved others, with their descriptions.
    OF_ENDLESS_LOAD {
        PrefersAdmissions, "a subscription that needs an announcement waits until no other does";
        KeepsHandoverWindow, "the handover has a fixed window, and advances behind the publishes";
        OverdueHoldAllPlaces, "overdue requests for rights, and their retries, can take every place";
    }

    /// A fault that needs shards with different numbers of clients, which `apps/stopping.rs` has.
    OF_UNEVEN_SHARDS {
        ClosesLastBatchAlone, "a shard with few clients accepts nothing while its siblings still serve theirs";
    }

    /// Faults of the pace at which a stopping server closes its clients, with their descriptions.
    OF_STOPPING {
        ClosesCrowdAtOnce, "a stopping node closes all its clients at once";
        KeepsPusherChannels, "with an empty catalogue, a stopping node owns Pusher's channels until it leaves";
        PacesBeyondTimeout, "the batches of a stopping node do not grow when time is short";
        StopsListeningEarly, "a stopping node closes its port before its first batch";
        PacesSingleNode, "a single node delays its restart, although its clients have no other server";
    }

    /// Faults that delete a channel which is in use, with their descriptions.
    OF_WAITING {
        IgnoresWorkersWithoutTimeout, "a lease request is no use of a queue that has no timeout";
        SweepsByOwnNode, "a node deletes an empty channel without knowing of its use on other nodes";
        IgnoresWaitingRequests, "a long poll does not keep its channel while it waits";
        DeletesWithoutFence, "a channel accepts requests while its expiry is proposed";
        ConfirmsBehindFence, "a publish by id is confirmed while the expiry of its channel is proposed";
    }

    /// Faults of batches to many channels, with their descriptions.
    OF_MULTICASTS {
        CreatesBeyondLimit, "the creations of one batch exceed the limit of their namespace";
        LeaksReservation, "a creation by first use keeps its place in the catalogue reserved";
        CommitsPartWithoutReplica, "a part of a multicast is confirmed before its replica has it";
        ReusesEncodedMessage, "the pairs of a later message get the encoding of an earlier one";
        IgnoresRemovalUnderPart, "a part of a multicast gets no result if its channel is deleted";
        RecordsNoUseOfPart, "a part of a multicast does not restart its channel's timeout";
        KeepsChannelOfPart, "a channel never expires after a multicast";
        MulticastsBehindFence, "a part of a multicast is confirmed while the expiry of its channel is proposed";
    }

    /// A fault that needs a delay between just two shards, with its description.
    OF_DELAYED_PARTS {
        ExpiresUnderPart, "a channel expires while a part of a multicast is on its way to the directory";
    }

    /// Faults of a webhook that keeps its channel, with their descriptions.
    OF_WEBHOOK_EXPIRY {
        ExpiresUnderNewWebhook, "a channel expires while a webhook for it is being committed";
    }

    /// Faults of the conversion to durable channels, with their descriptions.
    OF_CONVERSIONS {
        ConfirmsBeforeConversion, "a channel confirms from memory until the pass has converted it";
        AppendsAfterSeal, "a primary stores messages in memory while it copies its history to the disk";
        KeepsReadingMemory, "subscribers do not follow a history that has moved to the disk";
        ConvertsWithoutAgreement, "a node converts channels although another has other namespaces";
    }

    /// Faults that need a node's failure and channels that are older than their timeout, with their descriptions.
    OF_SWARM {
        StartsHistoryBetweenEpochs, "the expiry of a feed's source starts its history before the epoch is open";
        CountsFromCreation, "an evicted node counts the timeouts of its channels from their creation";
        ForgetsUseOnFailedNode, "the uses that only a failed node knew of do not keep a channel";
        RefusesSentPublishes, "an evicted node responds with 503 to publishes and requests that other nodes may have";
    }

    /// Faults in the eviction of a node, and in its return from that or from a crash, with their descriptions.
    OF_REJOINING {
        KeepsStalledNode, "a node keeps its lease while one of its shards stands still";
        EvictsLastCopy, "a node with a stalled shard is evicted although another node has just left";
        KeepsStoppingNode, "a node with a stalled shard is not evicted after it has begun to stop";
        RenewsAfterDrain, "a node keeps its lease after its drain, while a stalled shard keeps its process running";
        SendsToUnreadyLeader, "changes are sent to a new leader that still refuses some of them";
        RefusesUntilOwnWrite, "a new leader refuses changes until it has written its own first entry";
        WritesBeforeAdmission, "a new node session writes to durable channels before the other nodes know it";
        DelaysFirstReport, "a restarted node delays the report of a use, although the others are about to delete the channel";
        DelaysPublisherReport, "a publish-only client's message waits for the next report, although its channel is about to be deleted";
        KeepsReportInterval, "publish-only clients are reported as rarely as before an update that has shortened the timeout";
    }

    /// Faults that show only while a node stays out of its cluster, with their descriptions.
    OF_LASTING {
        RenewsWhileNotServing, "a node that cannot serve keeps its lease in the engine";
        WaitsForEvictedLeader, "a node that was evicted for a stalled shard becomes the leader, and confirms no change";
    }

    /// Faults of timers that need exact timing, with their descriptions.
    OF_TIMERS {
        ExpiresUnderPublisher, "after a pause, a named channel expires although a publish-only client is connected";
        CutsOffOldStream, "the time for reading the end of a streaming response counts from its request";
    }

    /// Faults of closing a stream, with their descriptions.
    OF_CLOSING {
        AppendsAfterEnd, "a primary appends messages after the end";
        RefusesBeforeEndIsCommitted, "a primary answers publishes and closes before its replica has the end";
        RemovesEnd, "retention removes the end";
        KeepsPausedAfterDeletion, "deleting a channel does not resume the connections that were paused for it";
    }

    /// Faults of idempotency keys on channels without a history, with their descriptions.
    OF_RETRIES {
        DecidesKeysOnOwnShard, "each shard remembers only the keys of its own connections";
        RemembersRefusedKeys, "the key of a refused message counts as used";
    }

    /// Faults of durable histories and work queues outside the partition, with their descriptions.
    OF_DURABLE {
        SkipsRepeatingWrites, "a shard does not repeat its writes to a new leader";
        RenumbersRepeatedWrites, "a shard repeats its writes under new numbers";
        SkipsRepeatingQueries, "a shard does not repeat its reads and takes to a new leader";
        SkipsGroupRestart, "live groups are not restarted after a change of the leader";
        SnapshotLacksStorage, "a snapshot has no storage record";
        PurgesWithoutDeleting, "tombstones are removed although their data was not deleted";
        SkipsSettingsSync, "only the node that changes a channel gives the partition its settings";
        RefusesSentWrites, "an evicted node responds with 503 to publishes that a leader may have";
    }

    /// Faults of feeds, with their descriptions.
    OF_FEEDS {
        KeepsPositionFromReplica, "a source's replica does not get the feed's first position";
        ForgetsWaitingSources, "a new primary does not look for messages that wait for a feed";
        DropsRefusedRecords, "records that the feed has refused are not sent again";
        AdvancesBeforeStored, "a position advances before the feed has stored the copies";
        ExpiresAwaitedSource, "a source expires while its messages wait for a feed";
        PurgesAwaitedSource, "the data of an expired source is deleted while its messages wait for a feed";
        ResignsWithoutHandover, "a shard that no longer collects a feed's occupancy forgets it";
        ServesWithOldShards, "a restarted node becomes live before the others know its new number of shards";
        HidesOverflow, "a shard drops changes of occupancy without telling the feed's primary";
        SnapshotLacksFeeds, "a snapshot has no feeds";
        SkipsResync, "a feed gets no resync after a change of the live nodes";
        KeepsEvictedSubscribers, "the subscribers of an evicted node stay in a feed's occupancy";
        HasNoStandby, "only a feed's primary knows its occupancy";
        KeepsChangesFromSuccessor, "a new primary of a feed does not get the standby's recent changes";
        VacatesAtOnce, "a source is vacated as soon as its last subscriber leaves";
    }

    /// Faults that show only with long lists in peer messages, with their descriptions.
    OF_LISTS {
        RefusesLongLists, "senders split their lists at 16,384 entries, and the decoder refuses more than 256";
        DropsLongLists, "the same, and the message is dropped without a log event";
    }

    /// Faults of wildcard subscriptions, with their descriptions.
    OF_WILDCARDS {
        OpensBeforeSiblingsKnow, "a wildcard opens before all shards of a node have its pattern";
        OpensBeforeNodesKnow, "a wildcard opens when the first node has its pattern";
        ForwardsFromPublisher, "each publisher's shard forwards its own messages to wildcards";
        HidesWildcardGap, "a wildcard gets no gap after a change of the live nodes";
        DropsWithoutGap, "a slow wildcard gets no gap for the messages that were dropped";
        DeliversAfterRemoval, "a wildcard gets the batches of a channel that was removed";
        HidesRemoval, "a wildcard is not told that a channel was removed";
        OvertakesWildcardBacklog, "a wildcard's events and snapshots overtake the messages that wait for it";
        SnapshotsUncommitted, "a snapshot has messages that the replica lacks";
        SkipsMovingHistories, "a snapshot leaves out the histories that are moving to a new primary";
        DropsValueBeingReplaced, "an uncommitted message displaces the latest value of a history";
        ResumesSnapshotAfterGap, "a snapshot that a gap has interrupted does not return to its first names";
        IgnoresNewStorageLeader, "wildcards do not follow a new storage leader";
    }

    /// Faults of the link to the engine of shared channels, with their descriptions.
    OF_SHARED {
        RepeatsUnconfirmedWrite, "an append whose connection has ended is sent again";
        RedirectReordersWrites, "redirected appends go after those that have arrived meanwhile";
        ReadsBeforeSubscribing, "a read that follows does not wait for its subscription";
        TrustsUnconfirmedTopic, "a subscription that the engine has refused counts as confirmed";
        HoldsNoNotifications, "notifications overtake the page that they follow";
        KeepsFollowersAfterDisconnect, "followers do not read again after their connection has ended";
        FollowsImportingPrimary, "a shard waits for notifications from a primary that imports the slot";
        NeverChecksEnd, "a lost notification is not noticed on an idle channel";
        LoadsRevocationsOnce, "revocations are not loaded again after a reconnect";
        RestoresNoRevocations, "revocations that the engine has lost are not written back";
        AppliesOlderRevocation, "an older entry of the revocations replaces a newer one";
    }

    /// Faults of missed bans and of the shares of accounts on relays, with their descriptions.
    OF_ACCOUNTS {
        ServesBeforeScan, "a relay that has reconnected serves its clients before it has scanned the revocations";
        TrustsReconnectedPrimary, "only the revocations' own primary waits for the scan";
        WithholdsAllPrimaries, "the outage of the revocations' primary stops the reads on the other primaries";
        RescansWithoutSubscription, "a refused subscription to the revocations is not repeated while they cannot be written back";
        IgnoresStall, "a relay delivers its backlog after a stall before it has read that of the revocations";
        DeliversBeforeApplying, "deliveries overtake the ban before them on their way to the shards";
        AcknowledgesBanEarly, "a shard acknowledges a ban before it has closed the connections";
        IgnoresMemoryShare, "an account may fill the engine";
        CountsOnlyWhenFull, "an account's share omits what it has published before the engine was three quarters full";
        ForgetsDepartedPublisher, "a publish counts for nobody if its client leaves at once";
        IgnoresTurns, "an account has any number of reads in flight, and others wait behind them";
        LimitsRequestsPerShard, "an account has eight requests for other relays on each shard";
    }

    /// Faults that leave data in the engine beyond its limits, with their descriptions.
    OF_CAPACITY {
        KeepsCopiedRows, "rows stay held after their feed has copied them";
        TrimsNothingAfterRead, "a read that finds rows beyond the retention causes no trim";
        ScansFirstKeysOnly, "a scan of the engine's keys ends after its first step";
        ForgetsLoweredLimits, "limits that are lowered and raised at once remove nothing";
        KeepsBacklogWhenFull, "a feed's backlog stays although it leaves no room for the feed's records";
        KeepsMarksOfDeletedFeed, "the marks of a deleted feed stay until a scan finds them";
    }

    /// Faults that let one relay's limits remove messages which another relay keeps, with their descriptions.
    OF_RELAY_LIMITS {
        RemembersOwnLowering, "a limit that only one relay has lowered still applies after that was undone";
        TrimsCopiedRowsByOwnLimits, "a feed's owner trims the sources by its own limits";
        TrimsByOwnLimitsWhenShort, "a relay trims by its own limits while memory is short";
        IgnoresUnknownLimits, "a relay trims although it does not know the limits of another relay";
    }

    /// Faults of the relays' leases and of their requests to each other, with their descriptions.
    OF_RELAYS {
        TrustsLeaseAfterFailover, "a relay does not notice an eviction that a failover has undone";
        ForgetsNodesAfterReset, "a relay does not wait for the relays whose leases the engine has lost";
        DeliversWithoutLease, "a relay whose lease has run out delivers in namespaces with authorize";
        DeliversBeforeRecheck, "an evicted relay delivers before it has rechecked its subscriptions";
        AsksKnownRelaysOnly, "a request does not wait for a relay that has joined since the last renewal";
        NeverRepeatsRequest, "a request that a relay has missed is not repeated";
        PerformsRepeatedRequest, "a relay performs a repeated request again";
        KeepsStalledRelay, "a relay keeps its lease while one of its shards stalls";
        EvictsOnlyRelay, "the only relay stops serving while one of its shards stalls";
        PublishesWithoutLease, "a relay that may have missed a recheck stores the publishes of users";
        ClosesStalledShard, "a shard that continues after a stall closes its clients, and discards what they have sent";
        ShedsClientsOfQueues, "a node with a data directory closes its clients while one of its shards stalls";
        AwaitsStoppedShard, "a relay loses its lease during its drain, once one of its shards has stopped";
    }

    /// Faults that only the comparison of relays with one node shows, with their descriptions.
    OF_DIFFERENCES {
        DeletesBeforeLastMessages, "in Redis Cluster, the deletion of a channel overtakes its last messages";
    }

    /// Faults of the existence and the settings of shared channels, with their descriptions.
    OF_OPENING {
        OpensWithoutEngine, "a relay takes a shared channel for absent if it has no entry";
        KeepsSettingsAfterReload, "the entries of shared channels do not follow a reload";
        NeverRenewsFeed, "the history of an idle shared feed expires";
    }

    /// Faults of wildcards on shared channels, with their descriptions.
    OF_SHARED_WILDCARDS {
        SpreadsWildcardNamespace, "the histories of a namespace with wildcards are in their own slots";
        OpensBeforeWatching, "a wildcard opens before Redis has confirmed the topic of its namespace";
        HidesInterruptedWatch, "wildcards get no gap after the topic of their namespace was lost";
        DropsRestOfSnapshotStep, "the channels that exceed the bytes of a snapshot's step are not read again";
        WatchesWithoutLease, "a relay whose lease has run out delivers to wildcards in namespaces with authorize";
        FloodsSlowWatcher, "a shard with wildcards is sent messages although its window is full";
    }

    /// Faults of presence and occupancy on shared channels, with their descriptions.
    OF_ROW_SETS {
        AppliesPageBeforeFence, "a page of rows does not wait for the notifications that precede it";
        PageOverridesNotifications, "a page of rows replaces newer notifications";
        EndsNodeByOlderLeases, "leases that were read before a row arrived end its node";
        KeepsRowsOfEndedNodes, "nobody looks for the rows of a node that has ended";
        ListsRowsOfEndedNodes, "a new list includes the rows of ended nodes";
        RowsHaveOneGeneration, "a node that returns writes the same rows that others are removing";
        RewritesNoRowsAfterEviction, "a node does not write its rows again after its eviction";
        RewritesNoRowsAfterReset, "a node does not write its rows again after a reset of their set";
        RewritesNoRowsAfterReconnect, "a node does not write its rows again after a new subscription";
        ReadsNoRowsAfterReconnect, "a node does not read a set again after a new subscription";
        RemovesMissingRowsAtOnce, "members leave before their nodes can write them again";
        KeepsMissingRows, "members whose departure a node has missed stay in its lists";
        DropsUnconfirmedRemoval, "a removal of a row is not repeated";
        RemovesNoRowsWhenFull, "a full engine refuses departures";
        NeverRenewsRows, "the rows of idle members expire";
        ListsBeforeOwnRows, "a request for a list overtakes the node's own changes";
        ListsLostRowsAsEmpty, "a request for a list does not wait for the nodes to restore a lost set";
        ListsHalfRestoredRows, "a request for a list waits only for the first node that restores a lost set";
        ShowsPresenceWithoutLease, "a relay that may have missed a recheck sends presence events";
        OmitsEarlierSubscribers, "a new shared feed lacks the subscribers from before its creation";
        TakesOverWithoutSweep, "a feed's new owner does not look for the rows of ended nodes";
        SweepsFirstPageOnly, "a feed's owner checks only the first page of its rows";
        VacatesEndedNodeAtOnce, "the subscribers of an ended node get no time to reconnect";
        AnnouncesNoWriter, "a feed's owner does not learn of a node that stops within a second of its start";
        LetsEmptyFeedRowsExpire, "the row set of a feed without subscribers expires, which causes a resync";
        ListsUserFromPartOfRows, "a page of the occupancy shows a user's info from only some of the user's rows";
        IgnoresReturningMember, "a member whose row returns within 3 seconds still leaves";
    }

    /// Faults of shared feeds and their definitions, with their descriptions.
    OF_SHARED_FEEDS {
        PublishesBeforeDefinitions, "a new node publishes before it knows the feeds";
        RespondsBeforeDefined, "a change of a feed gets its response before all nodes have applied it";
        RestoresNoDefinitions, "definitions that the engine has lost are not written back";
        AppliesOlderDefinition, "an older definition replaces a newer one";
        IgnoresConcurrentDefinition, "a change counts as made although another relay has changed the definition meanwhile";
        KeepsFeedDeletedLocally, "a shared feed stays absent after a reset of one relay";
        ScansNoMarks, "an owner does not look for marks after subscribing";
        ScansFirstMarksOnly, "a scan of marks ends after its first step";
        DropsMarksAtLimit, "an owner that knows many marks ignores further notifications";
        ForgetsAnnouncedMark, "a new mark is forgotten if its notification overtakes the removal of the old one";
        ForgetsRestOfSource, "a source is not read again if more messages wait than one read takes";
        AdvancesMarksBeforeStored, "marks advance before the feed has stored the records";
        RepeatsStoredRecords, "records are stored again if the engine's response to them was lost";
        TrimsMarkedRows, "a mark does not hold its messages beyond the retention or a deletion";
    }

    /// Faults of webhooks on shared channels, with their descriptions.
    OF_SHARED_WEBHOOKS {
        EveryRelayDelivers, "every relay takes itself for the owner of a shared channel's webhooks";
        TakesOverWebhooksAtOnce, "a new relay delivers before the others can know of it";
        CallsWithoutRelayLease, "a relay retries a webhook's request after its lease in Redis has run out";
        IgnoresLostClaim, "a relay continues a webhook although another one has claimed its position";
        NeverClaimsAgain, "the owner does not resume its webhooks after it has lost their positions";
        ForgetsSharedPosition, "a new owner starts a webhook from its first position";
        RestartsReplacedWebhook, "a relay that has missed a version of a webhook starts it from its first position";
        ExpiresChannelWithWebhooks, "a shared channel expires although it has webhooks";
    }

    /// Faults of the generations of shared histories, with their descriptions.
    OF_GENERATIONS {
        ForgetsGenerations, "the cursor of an earlier generation is not translated";
        TranslatesBeyondGeneration, "a cursor after lost messages skips the new ones that reuse their offsets";
        TranslatesToEndOfGeneration, "a translated cursor skips the surviving messages after it";
        RenamesOldMessages, "webhooks and feeds get surviving messages under the cursors of the newest generation";
        ForgetsLostGeneration, "a webhook starts over if the engine has lost the generation of its position";
        IgnoresStoredAncestry, "a new owner starts a webhook over if the engine has lost the generation of its position";
        IgnoresSameProcess, "a backup ends the connections to a primary and starts a generation";
    }

    /// Faults of channel names and revocations, with their descriptions.
    OF_NAMES {
        UsesUnconfirmedName, "clients use a name before every node has applied its creation";
        SharesCreation, "all concurrent proposals of a name on one node count as its creation";
        SnapshotLacksNames, "a snapshot has no names";
        SnapshotLacksRevocations, "a snapshot has no revocations";
    }

    /// Faults of rights from the backend and their rechecks, with their descriptions.
    OF_RECHECKS {
        KeepsAnswersInFlight, "a recheck does not discard the answers that are in flight";
        KeepsOverdueRequests, "a recheck does not discard the requests that are overdue";
        KeepsCopiedAnswers, "a recheck does not clear the answers that other shards have copied";
        KeepsPendingSubscriptions, "a subscription that waits for admission during a recheck is admitted";
        ConfirmsRecheckEarly, "a shard confirms a recheck before the backend has answered";
        RechecksOnlyHere, "a recheck does not reach the other nodes";
        IgnoresCutOffNode, "a recheck or a revocation is confirmed while an evicted node still has clients";
        KeepsAnswersWhenEvicted, "an evicted node keeps its cached answers";
    }

    /// Faults that let a crowd overload the backend that is asked for rights, with their descriptions.
    OF_RECONNECTS {
        AbandonsAtTimeout, "a request for rights is cancelled at its timeout, which frees its place";
        ForgetsTimeouts, "a retry counts as a first attempt, and may take any place";
        IgnoresLateness, "late responses do not lower the limit of requests for rights";
    }

    /// Faults of the cluster, with their descriptions.
    OF_CLUSTER {
        DecidesInSealedEpoch, "an owner decides before its epoch is open";
        SealsAtOnce, "a shard seals an epoch while others may still decide in it";
        ForgetsPositions, "handover reports omit queue positions";
        ForgetsSubscriptions, "handover reports omit subscriptions";
        SpendsNoAssignments, "assignments made before an ownership change are discarded";
        AssignsWithoutAdmitting, "a message assigned before its recipient's subscription is confirmed is dropped";
        RepliesOvertake, "a reply does not wait for its publisher's earlier requests";
        RepeatsNoAssignmentRequest, "pending assignment requests are not repeated in a new epoch";
        OpensEarly, "an epoch opens when the first other node has reported";
        IgnoresLingering, "client limits ignore ended node sessions that may still have clients";
        ServesWithoutLease, "reads and decisions are made without a lease";
        HidesInterestFromNewcomers, "a new node is not sent this node's interest";
        NotesInterestEarly, "a node acknowledges an interest before its shards know of it";
        AdmitsUnannounced, "a client gets its 101 before other nodes know of its subscription";
        DropsLeave, "an owner is not notified that a client of another node has left";
        ForgetsOtherNodes, "a message is not forwarded to other nodes";
        AnswersBeforeEverywhere, "a change is confirmed when it is committed, not when it is applied everywhere";
        KeepsClientsWhenOut, "an evicted node does not close its clients";
        AppliesRepeats, "a change that is proposed again is applied again";
        DropsMessagesOnReconnect, "unacknowledged peer messages are not resent";
        TakesMessagesTwice, "a resent peer message is processed twice";
        NeverExpires, "idle timers are lost when ownership changes";
        ExpiresOnceOnly, "the deletion of an expired channel is not retried after the cluster refuses it";
        ExpiresByOwnClockAlone, "an owner expires a channel without asking other shards about activity";
        CountsOnlyHere, "the client count covers only one node";
        HearsEarlierSessions, "a sibling's messages from before an eviction are processed after it";
        RequestsAdmissionTwice, "a subscription requested in an epoch is requested again when that epoch opens";
        TakesOldSessionForNew, "a node that is unaware of its eviction is mistaken for one with a new session";
        TrustsOldMeetings, "a voter counts as permanently lost based on who had its address before the leader failed";
        ReadyEarly, "a node reports ready before all its shards serve";
        StaysClosed, "a shard that closed its clients when the lease expired does not reopen when it is renewed";
        AnswersForTheDead, "a gate handles messages for a failed node's shard as its own";
        ForgetsCredit, "a message from another node is never credited";
        AppendsUnreadable, "a leader appends what an older member cannot read";
    }

    /// Faults of histories, with their descriptions.
    OF_HISTORIES {
        CommitsBeforeTheReplicaHasIt, "subscribers receive a stored message before the replica has it";
        ConfirmsEarly, "a publisher gets its receipt when a message has an offset, not when it is committed";
        ConfirmsRepeatsEarly, "a retried message is confirmed before the replica has it";
        ShowsUnreleased, "a resuming subscriber receives uncommitted messages";
        ServesBeforeTheReplicaHasAll, "a primary serves a history before its replica has the whole log";
        LeavesOldLogs, "nodes that are no longer primary or replica retain their logs";
        KeepsWhatIsNotConfirmed, "unconfirmed batches are not resent when ownership changes";
        BeginsUnderTheOldName, "a history that is reset reuses the old log id";
        LeavesReadersWhereTheyAre, "subscribers do not resume from the new primary after ownership changes";
        TrimsUnreleased, "retention limits remove uncommitted messages";
        CallsWithoutLease, "a partitioned primary continues to call webhooks";
        CallsUnmarked, "a webhook is called before its consumer offset is replicated";
        ForgetsMarks, "a log transfer omits the consumer offsets of webhooks";
        PlansAnew, "a retried webhook request also includes newer messages";
    }
    /// Faults of batches with a key for each message, with their descriptions.
    OF_KEYED_BATCHES {
        ChecksFirstKeyOnly, "a primary looks up only the first key of a batch, so it stores a rebatched retry twice";
        StoresFirstKeyOnly, "a log records only the first key of a batch, so it stores a rebatched retry twice";
        ConfirmsRefusedBatch, "a batch that was refused for its keys is confirmed when it is resent";
        TransfersNoRecords, "a log transfer omits the records of publishers, and the times of evictions";
    }

    /// Faults that keep a consumer from recovering under load, with their descriptions.
    OF_RECOVERY {
        ResumesAtOldestMessage, "after a gap, a webhook continues with the message that is evicted next";
        CatchesUpInFixedPages, "a reader gets at most one ordinary page per round trip to the store";
        KeepsConcurrencyWhenRefused, "a failure does not lower the concurrency of a queue's webhook";
        WaitsOutFailingTasks, "each task that always fails doubles the pause of a queue's webhook";
        IgnoresLastAttempts, "a queue's webhook keeps sending after a last attempt has failed";
        ProbesWithEveryRetry, "during an outage, a queue's webhook sends retries before the retry delay has passed";
        IgnoresRetryAfter, "a queue's webhook sends other tasks before the time that the endpoint has asked for";
        JoinsDistantOutages, "the outage of a queue's webhook continues while it has no tasks";
        KeepsFailuresWhileIdle, "a raw webhook counts as failing after the messages that failed have expired";
    }

    /// Faults that make tasks and the runs of schedules late, with their descriptions.
    OF_PUNCTUALITY {
        HidesClosedLinks, "the storage is not told that a link has closed";
        HidesReturnedLinks, "the storage is not told that a link is back";
        SchedulesByOwnClock, "the storage leader's node runs the schedules by its own clock";
        DefinesByOwnClock, "a stored schedule starts by the clock of the node that has got its request";
    }

    /// Faults of escapes in names and groups, with their descriptions.
    OF_ESCAPES {
        MatchesUnescapedClaim, "a claim that looks escaped matches the segment of another id";
        MatchesEscapedPrefix, "a claim matches every segment that starts with its own";
        AcceptsAnyEscape, "lowercase digits and escapes of allowed bytes are accepted";
        AllowsUnescapedGroup, "a user whose id looks escaped gets the group of another id";
        AcceptsEscapesWithoutSetting, "a wildcard, feed or recheck with an escape is accepted although WRS_ESCAPES is off";
    }

    /// Faults of the order in a group of tasks, with their descriptions.
    OF_GROUP_ORDER {
        OvertakesRefusedTasks, "a batch publishes a task although an earlier one of its group will be retried";
    }

    /// Faults of presence channels, with their descriptions.
    OF_PRESENCE {
        RemembersTheDead, "users of a failed node remain present";
        CallsNoRoll, "a shard skips the presence sync for its first client on a channel";
        LeavesInSilence, "other shards are not notified that a client has left";
        CountsClients, "a user counts as absent when one of its two clients leaves";
    }
}
