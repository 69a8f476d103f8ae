//! The table of each route and frame: its options with their places, and the mistakes that it recognizes.

use super::declaration::Advice::{Perhaps, Say, Use};
use super::declaration::Place::{Body, Either, Query};
use super::declaration::{Hint, Kind, Opt, Others, Place, Table};
use super::opt;
use super::task::{AT, DELAY, OTHER_AT, OTHER_AT_FIELD, OTHER_DELAY, PERHAPS_AT, PERHAPS_DELAY, TASK};
use crate::model::feed::FEED_FIELDS;
use crate::model::settings::{HISTORY_FIELDS, QUEUE_FIELDS, SETTING_NAMES, Scope};

const API_TOKEN: (Place, &[Opt]) = (Body, &[opt::AUTH]);

// Publishing.

const KEY_HEADER: Hint = ("key idempotencyKey jobId", Say("Send the header Idempotency-Key."));
const EVENT: Hint = ("event", Use("name"));
const IN_EACH_MESSAGE: &str = "Set it as a field of each message.";
const HEADERS: Table = Table::of(&[(Body, &[Opt::new("Name", Kind::Text), Opt::new("User", Kind::Text)])]);
/// What a message has in a batch and on `/connect`, besides the options of a task.
const MESSAGE: &[Opt] = &[opt::DATA, opt::KEY, opt::NAME, opt::TYPE, opt::RESENT];

pub(crate) const PUBLISH: Table = Table {
    headers: Some(&Table {
        elsewhere: (TASK, "Set it as a query parameter."),
        ..HEADERS.hinting(&[("event", Use("Name")), KEY_HEADER])
    }),
    hints: &[
        ("name event", Say("Send the header WRS-Name.")),
        ("user sender", Say("Send the header WRS-User.")),
        ("traceparent tracestate", Say("Send it as a header.")),
        KEY_HEADER,
        OTHER_DELAY,
        OTHER_AT,
    ],
    ..Table::of(&[(Query, &[opt::KEYS, opt::RESENT]), (Query, TASK)])
};

pub(crate) const REQUEST: Table = Table {
    warns_in_headers: true,
    ..Table::of(&[(Query, &[opt::WAIT, opt::REPLIES])]).hinting(&[("timeout", Use("wait"))])
};

/// The parser of a batch judges the body, which it reads only once.
pub(crate) const BATCH: Table = Table {
    headers: Some(&Table { elsewhere: (TASK, IN_EACH_MESSAGE), ..HEADERS.hinting(&[("key", Say(IN_EACH_MESSAGE))]) }),
    hints: &[("channel channels data type name key user", Say(IN_EACH_MESSAGE)), OTHER_DELAY, OTHER_AT],
    elsewhere: (TASK, IN_EACH_MESSAGE),
    ..Table::of(&[(Query, &[opt::KEYS, opt::RESENT, opt::ERRORS, DELAY, AT])])
};
/// The body of `POST /messages`.
pub const BATCH_BODY: Table = Table::of(&[(Body, &[opt::MESSAGES]), API_TOKEN]);
/// An element of its `messages`.
pub const BATCH_ENTRY: Table = Table {
    hints: &[
        EVENT,
        ("id idempotencyKey", Use("key")),
        ("sender from", Use("user")),
        OTHER_AT_FIELD,
        PERHAPS_AT,
        PERHAPS_DELAY,
    ],
    is_from_response: |name, _| name == "channel",
    ..Table::of(&[
        (Body, &[opt::CHANNEL_LIST]),
        (Body, MESSAGE),
        (Body, &[opt::TOKEN, opt::USER]),
        (Body, TASK),
        (Body, &[opt::TRACEPARENT, opt::TRACESTATE]),
    ])
};

// Subscribing.

const POSITION: (Place, &[Opt]) = (Query, &[opt::SINCE, opt::LAST_EVENT_ID]);
const RECEIVING: (Place, &[Opt]) = (Query, &[opt::ECHO, opt::PULL]);
const TIMING: (Place, &[Opt]) = (Query, &[opt::HEARTBEAT, opt::RETRY]);
const MANY_CHANNELS: (Place, &[Opt]) = (Query, &[opt::CHANNELS, opt::KEYS, opt::BEAT]);
const SINCE: Hint = ("cursor after offset", Use("since"));
const PERHAPS_SINCE: Hint = ("from start", Perhaps("since"));
/// Where no page adds its own names.
const ONLY_SINCE: Hint = ("cursor after offset from start", Use("since"));

pub(crate) const POLL: Table = Table {
    hints: &[
        SINCE,
        PERHAPS_SINCE,
        ("timeout", Perhaps("wait")),
        ("count max", Perhaps("limit")),
        ("sort", Perhaps("order")),
    ],
    ..Table::of(&[POSITION, (Query, &[opt::BEFORE, opt::MESSAGE_LIMIT, opt::WAIT, opt::ORDER])]).lenient()
};

pub(crate) const STREAM: Table = Table {
    hints: &[SINCE, PERHAPS_SINCE, ("ping keepalive", Perhaps("heartbeat"))],
    warns_in_headers: true,
    ..Table::of(&[POSITION, RECEIVING, TIMING, (Query, &[opt::FORMAT, opt::BEAT])]).lenient()
};
pub(crate) const STREAM_OF_MANY: Table =
    Table { parts: &[MANY_CHANNELS, POSITION, RECEIVING, TIMING, (Query, &[opt::PARTIAL])], ..STREAM };

/// The handshake of a WebSocket on one channel.
pub(crate) const SOCKET: Table = Table {
    hints: &[SINCE, PERHAPS_SINCE],
    elsewhere: (TASK, "Set it in each publish operation on /connect."),
    warns_in_headers: true,
    ..Table::of(&[POSITION, RECEIVING, (Query, &[opt::WORKER, opt::PREFETCH, opt::CONFIRM])]).lenient()
};
pub(crate) const SOCKET_OF_MANY: Table = Table { parts: &[MANY_CHANNELS, POSITION, RECEIVING], ..SOCKET };

/// An operation on `/connect`.
pub(crate) const OPERATION: Table = Table {
    hints: &[EVENT, ("idempotencyKey jobId", Use("key")), OTHER_AT_FIELD, PERHAPS_AT, PERHAPS_DELAY],
    ..Table::of(&[
        (Body, &[opt::OP, opt::ID, opt::CHANNEL]),
        (Body, MESSAGE),
        (Body, &[opt::PIPELINE, opt::TOKEN, opt::SINCE, opt::ECHO, opt::PULL, opt::PRESENCE_STATE]),
        (Body, TASK),
    ])
};
pub(crate) const SUBSCRIBE_OPERATION: Table = OPERATION.hinting(&[ONLY_SINCE]);

// Workers.

pub(crate) const ACK_OPTIONS: &[Opt] = &[opt::RESULT, opt::RESULT_OMITTED];
pub(crate) const NACK_OPTIONS: &[Opt] = &[DELAY, AT, opt::DEAD, opt::ERROR, opt::STACK];
pub(crate) const EXTEND_OPTIONS: &[Opt] = &[opt::LEASE_FOR];
pub(crate) const RELEASE_OPTIONS: &[Opt] = &[DELAY, AT, opt::PAUSE];

const LEASE_FOR: Hint = ("lease ttl duration visibilityTimeout", Use("for"));
const ONLY_NACK: Hint = ("delay dead", Say("It applies only to a nack."));
const ONLY_LEASE: Hint = ("limit wait", Say("It applies only to POST /leases."));
const ONLY_EXTEND: Hint = ("for", Say("It applies only to POST /leases and to an extend."));

pub(crate) const LEASE: Table = Table {
    hints: &[
        ("timeout", Use("wait")),
        ("count max prefetch", Use("limit")),
        // These are spelled almost like `acks`, which would delete the failed tasks.
        ("nack nacks", Say("Send each nack to POST /channels/{id}/leases/{lease}/nack.")),
        ("result resultOmitted", Say("Send \"results\" in the body, by lease.")),
        LEASE_FOR,
        ONLY_NACK,
    ],
    ..Table::of(&[
        (Either, &[opt::TASK_LIMIT, opt::LEASE_WAIT, opt::LEASE_FOR, opt::ACKS, opt::WORKER]),
        (Body, &[opt::RESULTS, opt::RESULTS_OMITTED]),
        API_TOKEN,
    ])
};
pub(crate) const ACK: Table = Table::of(&[(Body, ACK_OPTIONS), API_TOKEN]).hinting(NO_OPTIONS.hints);
pub(crate) const NACK: Table = Table {
    hints: &[
        ("backoff retryAfter wait timeout for", Use("delay")),
        ONLY_LEASE,
        OTHER_AT_FIELD,
        PERHAPS_AT,
        PERHAPS_DELAY,
    ],
    ..Table::of(&[(Either, NACK_OPTIONS), API_TOKEN])
};
pub(crate) const EXTEND: Table = Table {
    hints: &[LEASE_FOR, ("timeout delay", Use("for")), ONLY_NACK, ONLY_LEASE],
    // Unlike a duration, the lease of a task has an underscore.
    is_from_response: |name, value| name == "lease" && value.contains('_'),
    ..Table::of(&[(Either, EXTEND_OPTIONS), API_TOKEN])
};
const PLAIN_RELEASE: Table =
    Table::of(&[(Either, RELEASE_OPTIONS), API_TOKEN]).hinting(&[OTHER_AT_FIELD, PERHAPS_AT, PERHAPS_DELAY]);
/// A release that pauses the whole queue must not ignore a `group`.
pub(crate) const RELEASE: Table =
    Table { switched: Some((&opt::PAUSE, &PLAIN_RELEASE.destructive())), ..PLAIN_RELEASE };

/// A command on a worker's WebSocket.
pub(crate) const COMMAND: Table = Table::of(&[
    (Body, &[opt::ACK, opt::NACK, opt::EXTEND, opt::RELEASE]),
    (Body, ACK_OPTIONS),
    (Body, NACK_OPTIONS),
    (Body, EXTEND_OPTIONS),
    (Body, RELEASE_OPTIONS),
]);

// The management of queues.

pub(crate) const NO_OPTIONS: Table = Table::of(&[API_TOKEN]).hinting(&[ONLY_NACK, ONLY_LEASE, ONLY_EXTEND]);
/// The cancel, retry or discard of one task.
pub(crate) const NO_FILTERS: Table = NO_OPTIONS.destructive();
pub(crate) const PAUSE: Table = Table {
    hints: &[("delay duration timeout ttl seconds at until", Use("for")), ONLY_LEASE],
    parts: &[(Either, &[opt::PAUSE_FOR, opt::GROUP_FILTER]), API_TOKEN],
    ..RESET
};
pub(crate) const RESUME: Table = Table { parts: &[(Either, &[opt::GROUP_FILTER]), API_TOKEN], ..RESET };
pub(crate) const GROUP_LIST: Table =
    Table::of(&[(Query, &[opt::ONE_GROUP, opt::GROUP_LIMIT, opt::PAUSED_GROUPS, opt::AFTER])])
        .hinting(&[("name", Use("group"))]);
pub(crate) const ONE_TASK: Table = Table::of(&[(Query, &[opt::FINISHED])]).hinting(&[("state", Use("finished"))]);
pub(crate) const TASK_LIST: Table = Table {
    hints: &[("status", Use("state")), ("finished", Say("Use state=finished."))],
    ..Table::of(&[(Query, &[opt::STATE, opt::GROUP_FILTER, opt::AFTER, opt::TASK_LIMIT])])
};
pub(crate) const DEAD_LIST: Table = Table::of(&[(Query, &[opt::GROUP_FILTER, opt::AFTER, opt::TASK_LIMIT])]).lenient();
pub(crate) const CANCEL_ALL: Table =
    Table { parts: &[(Either, &[opt::STATE, opt::GROUP_FILTER, opt::AS_OF])], ..RESET };
/// The retry or discard of all dead letters.
pub(crate) const ALL_DEAD: Table = Table { parts: &[(Either, &[opt::GROUP_FILTER, opt::AS_OF])], ..RESET };
pub(crate) const SCHEDULE_LIST: Table = Table::of(&[(Query, &[opt::TASK_LIMIT, opt::AFTER])]);
/// The body is read like a schedule in the configuration file.
pub(crate) const SCHEDULE: Table =
    Table::of(&[]).hinting(&[("queue cron timezone tz data", Say("Set it in the JSON body."))]);

// Channels. `model::settings` declares and parses their settings.

const fn settings<const N: usize>(names: [&'static str; N]) -> [Opt; N] {
    let (mut options, mut names) = ([opt::AUTH; N], names.as_slice());
    let mut unset = options.as_mut_slice();
    while let ([name, other_names @ ..], [option, others @ ..]) = (names, unset) {
        *option = Opt::new(name, Kind::Json);
        (names, unset) = (other_names, others);
    }
    options
}

const fn with_objects<const N: usize>(mut options: [Opt; N]) -> [Opt; N] {
    let mut rest = options.as_mut_slice();
    while let [option, others @ ..] = rest {
        match option.name.as_bytes() {
            b"history" => option.kind = Kind::Object(&HISTORY),
            b"queue" => option.kind = Kind::Object(&QUEUE),
            _ => {}
        }
        rest = others;
    }
    options
}

const UNNAMED_SETTINGS: &[Opt] = &with_objects(settings::<{ Scope::Unnamed.count() }>(Scope::Unnamed.fields(&[])));
const NAMED_SETTINGS: &[Opt] = &with_objects(settings(SETTING_NAMES));
const PAUSED: Hint = ("paused pause", Say("Use POST /channels/{id}/pause and /resume."));

const HISTORY: Table = Table::of(&[(Body, &settings(HISTORY_FIELDS))]).hinting(&[
    ("limit count length max messages maxMessages maxLen", Use("size")),
    ("age maxAge expires expiry duration retention timeout", Use("ttl")),
    ("maxBytes maxSize memory", Use("bytes")),
    ("persist persistent persistence", Say("Set \"durable\" beside \"history\".")),
]);
const QUEUE: Table = Table::of(&[(Body, &settings(QUEUE_FIELDS))]).hinting(&[
    ("visibilityTimeout timeout ackWait", Use("lease")),
    ("retries maxAttempts tries", Use("attempts")),
    ("limiter rateLimit", Use("rate")),
    ("removeOnComplete resultExpires results retention", Use("keep")),
    PAUSED,
]);
const FEED_TABLE: Table = Table::of(&[(Body, &settings(FEED_FIELDS))])
    .hinting(&[("sources patterns pattern names", Use("channels")), ("types", Use("events"))]);
pub(crate) const FEED: Opt = Opt::new("feed", Kind::Object(&FEED_TABLE));

pub(crate) const NEW_CHANNEL: Table = Table {
    hints: &[
        ("ttl expires expiresIn expiry lifetime idleTimeout", Use("timeout")),
        ("limit clients maxClients maxConnections", Use("clientLimit")),
        ("type mode kind", Use("pattern")),
        ("retain retention replay", Use("history")),
        ("persist persistent persistence", Use("durable")),
        (
            "concurrency rate lease attempts backoff keep groupLimit groupSize ordered",
            Say("Set it inside \"queue\", such as {\"concurrency\":20,\"rate\":\"10/s\"}."),
        ),
        PAUSED,
        (
            "size bytes historySize historyTtl historyBytes",
            Say("Set the limits inside \"history\", such as {\"size\":100,\"ttl\":\"5m\"}."),
        ),
        ("name id", Say("A channel gets its name from the path of PUT /channels/{name}.")),
        ("presence presenceState", Say("Only named channels have presence. Use PUT /channels/{name}.")),
    ],
    is_from_response: |name, value| match name {
        "presence" | "presenceState" => value == "false",
        _ => ["id", "name", "clients", "paused", "pausedUntil", "pausedGroups", "asOf"].contains(&name),
    },
    ..Table::of(&[(Body, UNNAMED_SETTINGS), (Body, &[FEED]), API_TOKEN])
};
pub(crate) const NEW_CHANNEL_BY_GET: Table =
    Table { parts: &[(Query, UNNAMED_SETTINGS), (Query, &[FEED])], ..NEW_CHANNEL };
pub(crate) const NAMED_CHANNEL: Table =
    Table { parts: &[(Body, NAMED_SETTINGS), (Body, &[FEED]), API_TOKEN], ..NEW_CHANNEL };
pub(crate) const CHANNEL_UPDATE: Table =
    Table { parts: &[(Body, NAMED_SETTINGS), (Body, &[FEED, opt::INHERIT, opt::RECREATE]), API_TOKEN], ..NEW_CHANNEL };
pub(crate) const ONE_CHANNEL: Table = Table::of(&[(Query, &[opt::SHOWS_MAY])]).lenient();
pub(crate) const CHANNEL_LIST: Table = Table {
    warns_in_headers: true,
    ..Table::of(&[(
        Query,
        &[opt::CHANNEL_LIMIT, opt::AFTER, opt::SORT, opt::SEARCH, opt::HOOKS, opt::QUEUES, opt::LARGEST],
    )])
    .lenient()
};

/// A request that deletes the one object in its path.
pub(crate) const DELETION: Table = Table::of(&[]).lenient().destructive();
pub(crate) const CHANNEL_DELETION: Table = Table { parts: &[(Query, &[opt::EVERYWHERE])], ..DELETION };
pub(crate) const RESET: Table = Table {
    others: Others::Refused,
    headers: Some(&Table::of(&[]).hinting(&[("group groupId state for", Say("Options belong in the query."))])),
    ..DELETION
};

// Tokens and webhooks.

pub(crate) const NEW_TOKEN: Table = Table::of(&[(Body, &[opt::MAY, opt::TTL]), API_TOKEN]).hinting(&[
    ("expire expires expiresIn expiresAt expiry expiration exp lifetime timeout maxAge duration validFor", Use("ttl")),
    ("scope scopes permissions rights can", Use("may")),
]);

pub(crate) const WEBHOOK_BATCH: Table = Table::of(&[(Body, &[opt::BATCH_SIZE, opt::BATCH_DELAY])]);
pub(crate) const BATCHING: Opt = Opt::new("batch", Kind::Object(&WEBHOOK_BATCH));
pub(crate) const NEW_WEBHOOK: Table = Table {
    hints: &[
        ("cursor from after start", Use("since")),
        ("secret", Say("The server generates the secret, and returns it once.")),
    ],
    ..Table::of(&[
        (Body, &[opt::URL, opt::SINCE, BATCHING, opt::ROTATE, opt::VERIFY]),
        (Body, &[opt::HEADERS, opt::BASIC_AUTH, opt::FORMAT, opt::CONCURRENCY, opt::TIMEOUT]),
        API_TOKEN,
    ])
};
pub(crate) const WEBHOOK_UPDATE: Table =
    Table { is_from_response: |name, _| ["cursor", "state"].contains(&name), ..NEW_WEBHOOK };
pub(crate) const REPLAY: Table = Table::of(&[(Query, &[opt::SINCE])]).hinting(&[ONLY_SINCE]);

// Operators.

const PAGE: (Place, &[Opt]) = (Query, &[opt::ROW_LIMIT, opt::AFTER]);
const CLIENT_FILTERS: (Place, &[Opt]) = (Query, &[opt::USER, opt::SEARCH, opt::CHANNEL, opt::ADDRESS, opt::NODE]);

/// A list without filters.
pub(crate) const LIST: Table = Table::of(&[PAGE]);
pub(crate) const NAMESPACE_LIST: Table = Table::of(&[PAGE, (Query, &[opt::DIFFERING])]);
pub(crate) const CONNECTION_LIST: Table = Table::of(&[PAGE, CLIENT_FILTERS, (Query, &[opt::SORT])]);
pub(crate) const REFUSAL_LIST: Table = Table::of(&[CLIENT_FILTERS, (Query, &[opt::ROW_LIMIT, opt::REASON])]);
pub(crate) const PUSHER_CHANNEL_LIST: Table = Table::of(&[PAGE, (Query, &[opt::SEARCH])]).lenient();
pub(crate) const PUSHER_USER_LIST: Table = LIST.lenient();
pub(crate) const DISCONNECTION: Table = Table { parts: &[(Query, &[opt::RECONNECT])], ..DELETION };
pub(crate) const PRESENCE_STATE: Table = Table::of(&[(Body, &[opt::CHANNEL, opt::PRESENCE_STATE]), API_TOKEN]);
pub(crate) const LOG_LEVEL: Table = Table::of(&[(Body, &[opt::LEVEL]), API_TOKEN]);
pub(crate) const RECHECK: Table =
    Table { others: Others::Refused, ..Table::of(&[(Body, &[opt::USER, opt::CHANNEL]), API_TOKEN]) };
pub(crate) const REVOCATION: Table = Table {
    hints: &[("ttl duration for until expires expiresIn banFor permanent", Use("ban"))],
    ..Table::of(&[(Body, &[opt::USER, opt::BAN]), API_TOKEN]).destructive()
};
pub(crate) const LIFT: Table = Table { parts: &[(Query, &[opt::USER])], ..DELETION };
pub(crate) const JOIN: Table = Table::of(&[(Query, &[opt::FORCE])]).lenient();
pub(crate) const CAN_STOP: Table = Table::of(&[(Query, &[opt::NODES])]).lenient();
pub(crate) const STORAGE_RECOVERY: Table = Table::of(&[(Query, &[opt::DISCARD_DATA])]).destructive();

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::settings::SETTINGS;

    #[test]
    fn every_channel_setting_has_its_warnings() {
        for (setting, option) in SETTINGS.iter().zip(NAMED_SETTINGS) {
            let name = setting.name;
            let has_hint = NEW_CHANNEL.hints.iter().any(|(names, _)| names.split(' ').any(|hinted| hinted == name));
            assert_eq!(has_hint, setting.needs_name, "a hint must tell POST /channels that {name} needs a name");
            let fields = if let Kind::Object(table) = option.kind { *table } else { Table::of(&[]) };
            let fields: Vec<_> = fields.options().map(|(field, _)| field.name).collect();
            assert_eq!(fields, setting.fields, "the fields of {name}");
        }
    }

    #[test]
    fn hints_name_known_options() {
        let publishing = [PUBLISH, REQUEST, BATCH, BATCH_ENTRY, OPERATION, SUBSCRIBE_OPERATION, POLL, STREAM, SOCKET];
        let queues = [LEASE, NACK, EXTEND, RELEASE, PAUSE, ONE_TASK, TASK_LIST, GROUP_LIST];
        let others = [HISTORY, QUEUE, FEED_TABLE, NEW_CHANNEL, NEW_TOKEN, NEW_WEBHOOK, REPLAY, REVOCATION];
        for table in publishing.iter().chain(&queues).chain(&others) {
            for (_, advice) in table.hints {
                if let Use(name) | Perhaps(name) = advice {
                    assert!(table.find(name).is_some(), "{name}");
                }
            }
        }
    }
}
