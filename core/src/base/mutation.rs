//! Further faults that the simulators must detect. Add new ones here, because [`mutant`](crate::mutant) cannot grow.
//!
//! They exist only with the feature `mutants`.

faults! {
    $ mutation;
    /// An injectable fault.
    #[non_exhaustive]
    pub enum Mutation;

    /// Faults that lose acknowledged messages in ordinary operation, with their descriptions.
    OF_RETENTION {
        EvictsAfterOwnStall, "a leader that was paused or cut off evicts the nodes that it did not hear meanwhile";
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

    /// Faults of a channel's directory, with their descriptions.
    OF_DIRECTORY {
        ConfirmsBeforeRoutes, "a subscription is confirmed before the other shards with subscribers know of it";
    }

    /// Faults of closing a stream, with their descriptions.
    OF_CLOSING {
        AppendsAfterEnd, "a primary appends messages after the end";
        RefusesBeforeEndIsCommitted, "a primary answers publishes and closes before its replica has the end";
        RemovesEnd, "retention removes the end";
    }

    /// Faults of durable histories and work queues outside the partition, with their descriptions.
    OF_DURABLE {
        SkipsRepeatingWrites, "a shard does not repeat its writes to a new leader";
        RenumbersRepeatedWrites, "a shard repeats its writes under new numbers";
        SkipsRepeatingQueries, "a shard does not repeat its reads and takes to a new leader";
        SkipsGroupRestart, "live groups are not restarted after a change of the leader";
        SnapshotLacksStorage, "a snapshot has no storage record";
        PurgesWithoutDeleting, "tombstones are removed although their data was not deleted";
        RefusesSentWrites, "an evicted node responds with 503 to publishes that a leader may have";
    }

    /// Faults of channel names and revocations, with their descriptions.
    OF_NAMES {
        UsesUnconfirmedName, "clients use a name before every node has applied its creation";
        SharesCreation, "all concurrent proposals of a name on one node count as its creation";
        SnapshotLacksNames, "a snapshot has no names";
        SnapshotLacksRevocations, "a snapshot has no revocations";
    }
}
