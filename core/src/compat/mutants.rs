//! The names of the mutants as they were released. They need the feature `mutants`, and only keep old programs compiling.
//!
//! Do not add to these lists. The tests use `tests/mutants/core_names.rs`.
#![allow(missing_docs)]

/// Defines an enum of faults, their lists, and a switch. In a list, a fault's name also serves as its description.
macro_rules! names {
    ($(#[$attribute:meta])* enum $fault:ident; $($list:ident: $($name:ident)*;)*) => {
        #[cfg(feature = "mutants")]
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $(#[$attribute])*
        pub enum $fault { $($($name,)*)* }

        $(#[cfg(feature = "mutants")]
        pub const $list: &[($fault, &str)] = &[$(($fault::$name, stringify!($name)),)*];)*

        /// Has no effect, because the crate contains no faults.
        #[cfg(feature = "mutants")]
        pub fn switch_on(_fault: Option<$fault>) {}
    };
}

pub mod mutant {
    names! {
        enum Mutant;
        MUTANTS: DecidesInSealedEpoch SealsAtOnce ForgetsStamps ForgetsSeats SpendsNoTurns TurnsSeatNobody
            RepliesOvertake AsksNothingAgain OpensEarly IgnoresLingering ServesWithoutLease HidesInterestFromNewcomers
            NotesInterestEarly SeatsUnannounced DropsLeave ForgetsTellAbroad AnswersBeforeEverywhere KeepsClientsWhenOut
            AppliesRepeats DropsMailOnReconnect TakesMailTwice NeverExpires ExpiresOnceOnly ExpiresByOwnClockAlone
            CountsOnlyHere HearsEarlierLives AsksForSeatsTwice TakesOldLifeForNew TrustsOldMeetings ReadyEarly
            StaysClosed AnswersForTheDead ForgetsCredit AppendsUnreadable;
        OF_HISTORIES: ReleasesBeforeTheHeirHasIt ConfirmsEarly ConfirmsRepeatsEarly ShowsUnreleased
            ServesBeforeTheHeirHasAll LeavesOldCopies KeepsWhatIsNotConfirmed BeginsUnderTheOldName
            LeavesReadersWhereTheyAre TrimsUnreleased CallsWithoutLease CallsUnmarked ForgetsMarks PlansAnew;
        OF_PRESENCE: RemembersTheDead CallsNoRoll LeavesInSilence CountsClients;
    }
}

pub mod mutation {
    names! {
        #[non_exhaustive]
        enum Mutation;
        OF_EVICTIONS: EvictsAtLeaseEnd EvictsDuringLease WaitsForKilledNode KeepsIdleClientsInOutage ExpiresAfterOutage
            WaitsForSilentNode;
        OF_RETENTION: EvictsAfterOwnStall EndsSessionInOutage SkipsHandover LeavesDuringHandover ReportsReplicatedEarly
            ReadyBeforeReplication KeysEvictMessages KeysNeverExpire SplitsMemoryEvenly;
        OF_CATALOGUE_PRESENCE: LeavesAtOnce LingersForever ShowsOldestInfo;
        OF_PRESENCE_STATE: DropsMergedState SkipsStateInterval ListsUnpublishedState SyncsWithoutStates DropsEarlyState
            StateLingers KeepsStatesOfDeadNode SkipsStatesAfterPause;
        OF_DIRECTORY: ConfirmsBeforeRoutes;
        OF_WAITING: IgnoresWorkersWithoutTimeout SweepsByOwnNode IgnoresWaitingRequests DeletesWithoutFence
            ConfirmsBehindFence;
        OF_SWARM: StartsHistoryBetweenEpochs CountsFromCreation ForgetsUseOnFailedNode RefusesSentPublishes;
        OF_REJOINING: KeepsStalledNode EvictsLastCopy KeepsStoppingNode RenewsAfterDrain SendsToUnreadyLeader
            RefusesUntilOwnWrite WritesBeforeAdmission DelaysFirstReport DelaysPublisherReport;
        OF_TIMERS: ExpiresUnderPublisher CutsOffOldStream;
        OF_CLOSING: AppendsAfterEnd RefusesBeforeEndIsCommitted RemovesEnd KeepsPausedAfterDeletion;
        OF_DURABLE: SkipsRepeatingWrites RenumbersRepeatedWrites SkipsRepeatingQueries SkipsGroupRestart
            SnapshotLacksStorage PurgesWithoutDeleting SkipsSettingsSync RefusesSentWrites;
        OF_FEEDS: KeepsPositionFromReplica ForgetsWaitingSources DropsRefusedRecords AdvancesBeforeStored
            ExpiresAwaitedSource PurgesAwaitedSource ResignsWithoutHandover ServesWithOldShards HidesOverflow
            SnapshotLacksFeeds SkipsResync KeepsEvictedSubscribers HasNoStandby KeepsChangesFromSuccessor VacatesAtOnce;
        OF_LISTS: RefusesLongLists DropsLongLists;
        OF_WILDCARDS: OpensBeforeSiblingsKnow OpensBeforeNodesKnow ForwardsFromPublisher HidesWildcardGap
            DropsWithoutGap DeliversAfterRemoval HidesRemoval OvertakesWildcardBacklog SnapshotsUncommitted
            SkipsMovingHistories DropsValueBeingReplaced ResumesSnapshotAfterGap IgnoresNewStorageLeader;
        OF_SHARED: RepeatsUnconfirmedWrite RedirectReordersWrites ReadsBeforeSubscribing TrustsUnconfirmedTopic
            HoldsNoNotifications KeepsFollowersAfterDisconnect FollowsImportingPrimary NeverChecksEnd
            LoadsRevocationsOnce RestoresNoRevocations AppliesOlderRevocation;
        OF_ACCOUNTS: ServesBeforeScan TrustsReconnectedPrimary WithholdsAllPrimaries RescansWithoutSubscription
            IgnoresStall DeliversBeforeApplying AcknowledgesBanEarly IgnoresMemoryShare CountsOnlyWhenFull
            ForgetsDepartedPublisher IgnoresTurns LimitsRequestsPerShard;
        OF_CAPACITY: KeepsCopiedRows TrimsNothingAfterRead ScansFirstKeysOnly ForgetsLoweredLimits KeepsBacklogWhenFull
            KeepsMarksOfDeletedFeed;
        OF_RELAY_LIMITS: RemembersOwnLowering TrimsCopiedRowsByOwnLimits TrimsByOwnLimitsWhenShort IgnoresUnknownLimits;
        OF_RELAYS: TrustsLeaseAfterFailover ForgetsNodesAfterReset DeliversWithoutLease DeliversBeforeRecheck
            AsksKnownRelaysOnly NeverRepeatsRequest PerformsRepeatedRequest KeepsStalledRelay EvictsOnlyRelay
            PublishesWithoutLease ClosesStalledShard ShedsClientsOfQueues AwaitsStoppedShard;
        OF_DIFFERENCES: DeletesBeforeLastMessages;
        OF_OPENING: OpensWithoutEngine KeepsSettingsAfterReload NeverRenewsFeed;
        OF_SHARED_WILDCARDS: SpreadsWildcardNamespace OpensBeforeWatching HidesInterruptedWatch DropsRestOfSnapshotStep
            WatchesWithoutLease FloodsSlowWatcher;
        OF_ROW_SETS: AppliesPageBeforeFence PageOverridesNotifications EndsNodeByOlderLeases KeepsRowsOfEndedNodes
            ListsRowsOfEndedNodes RowsHaveOneGeneration RewritesNoRowsAfterEviction RewritesNoRowsAfterReset
            RewritesNoRowsAfterReconnect ReadsNoRowsAfterReconnect RemovesMissingRowsAtOnce KeepsMissingRows
            DropsUnconfirmedRemoval RemovesNoRowsWhenFull NeverRenewsRows ListsBeforeOwnRows ListsLostRowsAsEmpty
            ListsHalfRestoredRows ShowsPresenceWithoutLease OmitsEarlierSubscribers TakesOverWithoutSweep
            SweepsFirstPageOnly VacatesEndedNodeAtOnce AnnouncesNoWriter LetsEmptyFeedRowsExpire ListsUserFromPartOfRows
            IgnoresReturningMember;
        OF_SHARED_FEEDS: PublishesBeforeDefinitions RespondsBeforeDefined RestoresNoDefinitions AppliesOlderDefinition
            IgnoresConcurrentDefinition KeepsFeedDeletedLocally ScansNoMarks ScansFirstMarksOnly DropsMarksAtLimit
            ForgetsAnnouncedMark ForgetsRestOfSource AdvancesMarksBeforeStored RepeatsStoredRecords TrimsMarkedRows;
        OF_SHARED_WEBHOOKS: EveryRelayDelivers TakesOverWebhooksAtOnce CallsWithoutRelayLease IgnoresLostClaim
            NeverClaimsAgain ForgetsSharedPosition RestartsReplacedWebhook ExpiresChannelWithWebhooks;
        OF_GENERATIONS: ForgetsGenerations TranslatesBeyondGeneration TranslatesToEndOfGeneration RenamesOldMessages
            ForgetsLostGeneration IgnoresStoredAncestry IgnoresSameProcess;
        OF_NAMES: UsesUnconfirmedName SharesCreation SnapshotLacksNames SnapshotLacksRevocations;
        OF_RECHECKS: KeepsAnswersInFlight KeepsCopiedAnswers KeepsPendingSubscriptions ConfirmsRecheckEarly
            RechecksOnlyHere IgnoresCutOffNode KeepsAnswersWhenEvicted;
        OF_CLUSTER: DecidesInSealedEpoch SealsAtOnce ForgetsStamps ForgetsSeats SpendsNoTurns TurnsSeatNobody
            RepliesOvertake AsksNothingAgain OpensEarly IgnoresLingering ServesWithoutLease HidesInterestFromNewcomers
            NotesInterestEarly SeatsUnannounced DropsLeave ForgetsTellAbroad AnswersBeforeEverywhere KeepsClientsWhenOut
            AppliesRepeats DropsMailOnReconnect TakesMailTwice NeverExpires ExpiresOnceOnly ExpiresByOwnClockAlone
            CountsOnlyHere HearsEarlierLives AsksForSeatsTwice TakesOldLifeForNew TrustsOldMeetings ReadyEarly
            StaysClosed AnswersForTheDead ForgetsCredit AppendsUnreadable;
        OF_HISTORIES: ReleasesBeforeTheHeirHasIt ConfirmsEarly ConfirmsRepeatsEarly ShowsUnreleased
            ServesBeforeTheHeirHasAll LeavesOldCopies KeepsWhatIsNotConfirmed BeginsUnderTheOldName
            LeavesReadersWhereTheyAre TrimsUnreleased CallsWithoutLease CallsUnmarked ForgetsMarks PlansAnew;
        OF_KEYED_BATCHES: ChecksFirstKeyOnly StoresFirstKeyOnly ConfirmsRefusedBatch TransfersNoRecords;
        OF_RECOVERY: ResumesAtOldestMessage CatchesUpInFixedPages KeepsConcurrencyWhenRefused WaitsOutFailingTasks
            IgnoresLastAttempts ProbesWithEveryRetry IgnoresRetryAfter JoinsDistantOutages KeepsFailuresWhileIdle;
        OF_GROUP_ORDER: OvertakesRefusedTasks;
        OF_PRESENCE: RemembersTheDead CallsNoRoll LeavesInSilence CountsClients;
    }
}
