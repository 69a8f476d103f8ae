//! The machine-readable error codes of all protocols.
//!
//! An error can carry only a code from this table. The errors in the OpenAPI document and the tables in the manual are
//! generated from it. Released codes keep their spelling.

use serde::{Serialize, Serializer};

/// What the manual says about an error code.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ErrorDescription {
    /// The heading under which it is listed.
    pub heading: &'static str,
    /// The code as clients see it.
    pub code: &'static str,
    /// The HTTP statuses that it comes with.
    pub statuses: &'static [u16],
    /// Markdown, with links to other pages of the manual.
    pub cause: &'static str,
}

macro_rules! error_codes {
    ($($heading:literal { $($name:ident = $code:literal, $statuses:expr, $cause:literal;)* })*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum ErrorCode {
            $($($name,)*)*
        }

        impl ErrorCode {
            pub(crate) const fn as_str(self) -> &'static str {
                match self {
                    $($(ErrorCode::$name => $code,)*)*
                }
            }

            /// Returns `None` for a code that only a newer node knows.
            pub(crate) fn parse(text: &str) -> Option<Self> {
                match text {
                    $($($code => Some(ErrorCode::$name),)*)*
                    _ => None,
                }
            }
        }

        /// All error codes, in the order of the manual.
        pub const ERROR_CODES: &[ErrorDescription] =
            &[$($(ErrorDescription { heading: $heading, code: $code, statuses: &$statuses, cause: $cause },)*)*];
    };
}

impl Serialize for ErrorCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

error_codes! {
    "Tokens and rights" {
        TokenMissing = "token-missing", [401],
            "No token applies to the channel, and no anonymous rule does.";
        TokenInvalid = "token-invalid", [401],
            "`detail` names the failed check, such as the signature or `aud`.";
        TokenExpired = "token-expired", [401],
            "The token has expired. Get a new one.";
        TokenRevoked = "token-revoked", [401],
            "The token was issued before a [revocation](users.md#revoke-tokens-or-ban-a-user). Get a new one, \
             unless `detail` says that the user is banned.";
        MayNotReceive = "may-not-receive", [403],
            "Neither the token, a rule nor your backend grants the [right](users.md#rights) to receive.";
        MayNotSend = "may-not-send", [403],
            "Neither the token, a rule nor your backend grants the [right](users.md#rights) to publish.";
        MayNotManage = "may-not-manage", [403],
            "The operation needs the API token or the channel's own token, not a JWT or a scoped token.";
        OtherUser = "other-user", [403],
            "The request acts as another user without the API token, or a connection's new token belongs to another \
             user.";
        KeysUnavailable = "keys-unavailable", [503],
            "The token's [key](providers.md#keys) is not loaded yet, so retry. Or the node cannot load `jwt-keys`, and \
             its log has the reason.";
        AuthorizeUnavailable = "authorize-unavailable", [503],
            "[Your backend](authorize.md) could not be asked.";
        RevocationsUnavailable = "revocations-unavailable", [503],
            "The relay has not [loaded the revocations](shared.md#shared-revocations) yet, or the engine has not \
             confirmed a change. The request is safe to repeat.";
        TooManyRevocations = "too-many-revocations", [503],
            "There are already 100,000 revocations.";
    }
    "Channels and subscriptions" {
        BadName = "bad-name", [400],
            "The [name](channels.md#channel-names) or pattern is invalid, or a pattern is used where a name is needed.";
        NoChannel = "no-channel", [404],
            "The named channel does not exist, and this request does not create it.";
        SettingsDiffer = "settings-differ", [409],
            "The channel exists with other settings, or the setting [cannot change](manage.md#change-a-channel).";
        NeedsHistory = "needs-history", [409],
            "The channel, feed or wildcard snapshot needs a [history](history.md).";
        NeedsPresence = "needs-presence", [409],
            "The channel lacks [`presence`](presence.md) or `presenceState`.";
        NeedsWildcards = "needs-wildcards", [409],
            "The namespace lacks [`wildcards`](wildcards.md).";
        NeedsFeed = "needs-feed", [409],
            "The channel is not a [feed](feeds.md) with `occupancy` or `presence`.";
        AlreadySubscribed = "already-subscribed", [409],
            "The connection subscribes twice.";
        NotSubscribed = "not-subscribed", [409],
            "The connection sets a state without a subscription.";
        SharedChannel = "shared-channel", [409],
            "A [shared channel](shared.md) has no settings or tokens of its own. Or the feed [cannot be \
             shared](shared.md#feeds-on-relays), or there are [too many webhooks](shared.md#webhooks-on-relays).";
        TooManySubscriptions = "too-many-subscriptions", [429],
            "The connection has reached a [limit](connect.md#limits).";
        PresenceFull = "presence-full", [429],
            "The channel has too many [members](presence-protocol.md#limits).";
        TooManyChannels = "too-many-channels", [429, 503],
            "The user has reached `maxChannelsPerUser` (429), or the namespace or server [is \
             full](expiry.md#at-the-limit) (503).";
        TooManyFeeds = "too-many-feeds", [503],
            "There are already 16 feeds.";
    }
    "Messages" {
        Malformed = "malformed", [400],
            "An operation, request, reply, batch, user, event name, group, state or filter is invalid.";
        Closed = "closed", [409, 410],
            "The stream has [ended](closing.md). A poll from the end gets 410.";
        NotClosable = "not-closable", [409],
            "The channel lacks `closable`.";
        Feed = "feed", [409],
            "Nobody can publish to a feed or close it.";
        OutcomeUnknown = "outcome-unknown", [409],
            "The server cannot tell whether an earlier attempt with this [key](publish.md#retry-safely) was stored. \
             Do not resend under a new key unless a duplicate is harmless.";
        OriginGone = "origin-gone", [410],
            "The requester is no longer waiting for this reply.";
        TooLarge = "too-large", [413],
            "A message, batch or state exceeds its limit. A durable write is at most 63 MiB.";
        PipelineFailed = "pipeline-failed", [424],
            "The message was not published, because its [pipeline](connect.md#publish-without-waiting) has ended.";
        RateLimit = "rate-limit", [429],
            "The user has exceeded [`maxMessageRate`](limits.md#quotas-and-rate-limits), or has too many [requests](shared.md#shares-of-the-engine) waiting.";
        NoRecipient = "no-recipient", [503],
            "No client is available to receive the message.";
        NoReply = "no-reply", [504],
            "No worker replied in time.";
    }
    "Work queues" {
        UnknownTask = "unknown-task", [400],
            "The lease or cursor was never issued by this queue, or a [recovery](recovery.md#recover-the-storage) has \
             made the cursor ambiguous.";
        NoTask = "no-task", [404],
            "The task is gone.";
        NotDead = "not-dead", [404],
            "The task is not a dead letter.";
        NotWaiting = "not-waiting", [409],
            "The task to run now is leased, or is a dead letter.";
        LeaseLost = "lease-lost", [409],
            "The lease of a nack, release or extend has ended, or its task was cancelled. After a recovery, every use \
             of an earlier lease gets this. Another worker may have the task.";
        WorkQueue = "work-queue", [409],
            "A queue has no subscribers, history, requests or replays.";
        NeedsQueue = "needs-queue", [409],
            "The channel is not a queue.";
        TaskTooLarge = "task-too-large", [413],
            "The task exceeds the queue's `bytes`.";
        QueueFull = "queue-full", [503],
            "The queue has reached its `size` or `bytes`. Workers can continue.";
        GroupFull = "group-full", [429],
            "The task's group has reached the queue's [`groupSize`](groups.md), or holds more bytes than the queue has \
             left. The field `group` names it. Other groups are unaffected.";
        TooManyPausedGroups = "too-many-paused-groups", [429],
            "The queue has 10,000 paused [groups](groups.md). Resume some, or pause the whole queue.";
        NoSchedule = "no-schedule", [404],
            "No [schedule](schedules.md) has this name.";
        ScheduleInFile = "schedule-in-file", [409],
            "The schedule is in the configuration, and can only be changed there.";
        TooManySchedules = "too-many-schedules", [429],
            "There are 100,000 stored schedules.";
    }
    "Storage and operations" {
        NeedsDataDir = "needs-data-dir", [409],
            "A [durable channel](durability.md#durable-channels) or a queue needs `data-dir` on every node.";
        StorageFull = "storage-full", [503],
            "[`max-storage`](disks.md#capacity), the namespace's `maxStorage`, [the \
             disk](disks.md#a-nearly-full-disk) or the engine is full. Reads, leases, acks and deletes continue.";
        StorageUnavailable = "storage-unavailable", [503],
            "The storage had no leader for 5 seconds, or is opening or damaged. Or the engine has been unreachable \
             for a second or refuses the call, or too many requests wait for it. No message was stored.";
        NotConfirmed = "not-confirmed", [504, 422],
            "The write was not confirmed within 10 seconds, or the connection to the engine ended. It may be stored, \
             even after later messages. With 422, a webhook's endpoint did not return the challenge.";
        CannotStop = "cannot-stop", [409],
            "The cluster [needs these nodes](cluster.md#check-before-you-stop-a-node) for now.";
        ReplicaMoving = "replica-moving", [409],
            "The node is [being removed](cluster.md#remove-a-node), and its replica is still being copied. Repeat the \
             request.";
        BackupRunning = "backup-running", [409],
            "Another [backup](recovery.md#back-up) is running.";
        NoReplica = "no-replica", [409],
            "This node has no durable data to back up. The response names the nodes that do.";
    }
    "Where HTTP has only a status" {
        Forbidden = "forbidden", [403],
            "The operation or the page's origin is not allowed.";
        Conflict = "conflict", [409],
            "The channel does not support the operation.";
        TooManyClients = "too-many-clients", [429],
            "A client limit or a rate limit was reached.";
        Unavailable = "unavailable", [503],
            "The node or the cluster is unavailable, or the status has no other code.";
        NotFound = "not-found", [404],
            "A gRPC health check names an unknown service.";
        Unimplemented = "unimplemented", [501],
            "The gRPC method, codec, compression or HTTP version is not supported.";
    }
}
