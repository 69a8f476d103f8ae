//! The name and the type of each option, apart from those of a task and the settings of a channel.

use super::declaration::Kind::{self, Count, Duration, Group, Json, Position, Switch, Text, Wait};
use super::declaration::{Bounds, Opt};
use super::task::DELAY_MS_MAX;
use crate::model::settings::LEASE_MS;

const fn opt(name: &'static str, kind: Kind) -> Opt {
    Opt::new(name, kind)
}

const fn clamped(min: u64, max: u64) -> Bounds {
    Bounds { min, max, allowed: None }
}

const fn within(min: u64, max: u64, allowed: &'static str) -> Bounds {
    Bounds { min, max, allowed: Some(allowed) }
}

/// The longest that a request waits for a message or a reply.
pub(crate) const WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(60);
/// The most tasks that one request leases, acknowledges or lists.
pub(crate) const TASKS_MAX: u64 = 1_000;
pub(crate) const TASKS_ALLOWED: &str = "a whole number from 1 to 1000";
/// The most rows in one response to an operator.
pub(crate) const ROWS_MAX: usize = 1_000;

// Credentials. `auth` is read before the options, and a table lists it so that a duplicate is refused.
pub(crate) const AUTH: Opt = opt("auth", Text);
pub(crate) const TOKEN: Opt = opt("token", Text);

// Messages.
pub(crate) const DATA: Opt = opt("data", Json);
pub(crate) const TYPE: Opt = opt("type", Text);
pub(crate) const NAME: Opt = opt("name", Text);
pub(crate) const USER: Opt = opt("user", Text);
pub(crate) const KEY: Opt = opt("key", Text);
pub(crate) const KEYS: Opt = opt("keys", Text);
pub(crate) const ERRORS: Opt = opt("errors", Text);
pub(crate) const RESENT: Opt = opt("resent", Count(clamped(0, u64::MAX)));
pub(crate) const TRACEPARENT: Opt = opt("traceparent", Text);
pub(crate) const TRACESTATE: Opt = opt("tracestate", Text);
pub(crate) const MESSAGES: Opt = opt("messages", Json);
pub(crate) const CHANNEL_LIST: Opt = opt("channels", Json);
pub(crate) const REPLIES: Opt = opt("replies", Count(clamped(1, 1_000)));

// Subscriptions.
pub(crate) const SINCE: Opt = opt("since", Position);
pub(crate) const LAST_EVENT_ID: Opt = opt("lastEventId", Position);
pub(crate) const BEFORE: Opt = opt("before", Text);
pub(crate) const ORDER: Opt = opt("order", Text);
pub(crate) const MESSAGE_LIMIT: Opt = opt("limit", Count(clamped(1, 1_000)));
pub(crate) const WAIT: Opt = opt("wait", Wait(clamped(0, WAIT_MAX.as_millis() as u64)));
pub(crate) const HEARTBEAT: Opt = opt("heartbeat", Wait(clamped(1_000, 60_000)));
pub(crate) const RETRY: Opt = opt("retry", Wait(clamped(100, 300_000)));
pub(crate) const FORMAT: Opt = opt("format", Text);
pub(crate) const BEAT: Opt = opt("beat", Switch);
pub(crate) const ECHO: Opt = opt("echo", Switch);
pub(crate) const PULL: Opt = opt("pull", Switch);
pub(crate) const CHANNELS: Opt = opt("channels", Text);
pub(crate) const PARTIAL: Opt = opt("partial", Switch);
/// Of a tunnel.
pub(crate) const TEXT: Opt = opt("text", Switch);

// Operations on `/connect`.
pub(crate) const OP: Opt = opt("op", Text);
pub(crate) const ID: Opt = opt("id", Json);
pub(crate) const CHANNEL: Opt = opt("channel", Text);
pub(crate) const PIPELINE: Opt = opt("pipeline", Json);
pub(crate) const PRESENCE_STATE: Opt = opt("state", Json);

// Workers.
pub(crate) const TASK_LIMIT: Opt = opt("limit", Count(within(1, TASKS_MAX, TASKS_ALLOWED)));
pub(crate) const PREFETCH: Opt = opt("prefetch", TASK_LIMIT.kind);
pub(crate) const CONFIRM: Opt = opt("confirm", Switch);
pub(crate) const WORKER: Opt = opt("worker", Text);
pub(crate) const LEASE_WAIT: Opt = opt("wait", Wait(within(0, 60_000, "a duration from 0 to \"60s\"")));
pub(crate) const LEASE_FOR: Opt =
    opt("for", Duration(within(*LEASE_MS.start(), *LEASE_MS.end(), "a duration from \"1s\" to \"12h\"")));
pub(crate) const ACKS: Opt = opt("acks", Json);
pub(crate) const RESULTS: Opt = opt("results", Json);
pub(crate) const RESULTS_OMITTED: Opt = opt("resultsOmitted", Json);
pub(crate) const RESULT: Opt = opt("result", Json);
pub(crate) const RESULT_OMITTED: Opt = opt("resultOmitted", Switch);
pub(crate) const DEAD: Opt = opt("dead", Switch);
pub(crate) const ERROR: Opt = opt("error", Text);
pub(crate) const STACK: Opt = opt("stack", Text);
pub(crate) const PAUSE: Opt = opt("pause", Switch);
// The commands on a worker's WebSocket, whose value is a lease.
pub(crate) const ACK: Opt = opt("ack", Text);
pub(crate) const NACK: Opt = opt("nack", Text);
pub(crate) const EXTEND: Opt = opt("extend", Text);
pub(crate) const RELEASE: Opt = opt("release", Text);

// The management of queues.
pub(crate) const PAUSE_FOR: Opt =
    opt("for", Duration(within(1, DELAY_MS_MAX, "a duration from \"1ms\" to \"366d\""))).needing_value();
pub(crate) const STATE: Opt = opt("state", Text);
pub(crate) const GROUP_FILTER: Opt = opt("group", Group);
/// An empty one is an error, so that a script does not take the largest group for the one that it has asked for.
pub(crate) const ONE_GROUP: Opt = GROUP_FILTER.needing_value();
pub(crate) const GROUP_LIMIT: Opt =
    opt("limit", Count(within(1, wrs_storage::protocol::LISTED_GROUPS_MAX as u64, "a whole number from 1 to 100")));
pub(crate) const PAUSED_GROUPS: Opt = opt("paused", Switch);
pub(crate) const AS_OF: Opt = opt("asOf", Text);
pub(crate) const FINISHED: Opt = opt("finished", Switch);

// Channels, tokens and webhooks.
pub(crate) const INHERIT: Opt = opt("inherit", Switch);
pub(crate) const RECREATE: Opt = opt("recreate", Switch);
pub(crate) const EVERYWHERE: Opt = opt("everywhere", Switch);
pub(crate) const SHOWS_MAY: Opt = opt("may", Switch);
pub(crate) const MAY: Opt = opt("may", Json);
pub(crate) const TTL: Opt = opt("ttl", Json);
pub(crate) const URL: Opt = opt("url", Text);
pub(crate) const ROTATE: Opt = opt("rotate", Switch);
pub(crate) const VERIFY: Opt = opt("verify", Switch);
pub(crate) const HEADERS: Opt = opt("headers", Json);
pub(crate) const BASIC_AUTH: Opt = opt("basicAuth", Json);
pub(crate) const CONCURRENCY: Opt = opt("concurrency", Json);
pub(crate) const TIMEOUT: Opt = opt("timeout", Json);
pub(crate) const BATCH_SIZE: Opt = opt("size", Json);
pub(crate) const BATCH_DELAY: Opt = opt("delay", Json);

// Lists.
pub(crate) const AFTER: Opt = opt("after", Text);
pub(crate) const ROW_LIMIT: Opt = opt("limit", Count(clamped(0, ROWS_MAX as u64)));
pub(crate) const CHANNEL_LIMIT: Opt = opt("limit", Count(clamped(0, u64::MAX)));
pub(crate) const SORT: Opt = opt("sort", Text);
pub(crate) const SEARCH: Opt = opt("search", Text);
pub(crate) const HOOKS: Opt = opt("hooks", Switch);
pub(crate) const QUEUES: Opt = opt("queues", Switch);
pub(crate) const LARGEST: Opt = opt("largest", Switch);
pub(crate) const DIFFERING: Opt = opt("differing", Switch);
pub(crate) const ADDRESS: Opt = opt("address", Text);
pub(crate) const NODE: Opt = opt("node", Text);
pub(crate) const REASON: Opt = opt("reason", Text);

// Operators.
pub(crate) const BAN: Opt = opt("ban", Json);
pub(crate) const LEVEL: Opt = opt("level", Text);
pub(crate) const RECONNECT: Opt = opt("reconnect", Switch);
pub(crate) const FORCE: Opt = opt("force", Switch);
pub(crate) const DISCARD_DATA: Opt = opt("discardData", Switch);
/// It may be repeated.
pub(crate) const NODES: Opt = opt("node", Json);
