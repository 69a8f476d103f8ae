//! The options of each route, and the mistakes that it recognizes.
//!
//! The known fields of a body are the constants that its parser reads, so a new field needs no change here. List it only if it is
//! an object.

use std::time::Duration;

use super::duration_field::DELAY;
use super::operator::{self, OperatorCall};
use super::parameters::switch;
use super::problem::Problem;
use super::queue::{LeaseText, QueueAction};
use super::revocations::{self, RevocationCall};
use super::route::{ChannelCall, Multiplexed, Route, ScheduleCall};
use super::stream_timing::{HEARTBEAT_RANGE, RETRY_RANGE};
use super::warnings::{Hint, Schema, Warnings, is_credential, mistake};
use super::{HookCall, create, hooks, post, read, scoped_tokens};
use crate::base::text;
use crate::codec::http::{FieldBlock, Query};
use crate::model::feed::FEED_FIELDS;
use crate::model::settings::{HISTORY_FIELDS, QUEUE_FIELDS};

const HISTORY: Schema = Schema {
    hints: &[
        ("limit count length max messages maxMessages maxLen", Hint::Use("size")),
        ("age maxAge expires expiry duration retention timeout", Hint::Use("ttl")),
        ("maxBytes maxSize memory", Hint::Use("bytes")),
        ("persist persistent persistence", Hint::Sentence("Set \"durable\" beside \"history\".")),
    ],
    ..Schema::of(&HISTORY_FIELDS)
};

const PAUSED: (&str, Hint) = ("paused pause", Hint::Sentence("Use POST /channels/{id}/pause and /resume."));

const QUEUE: Schema = Schema {
    hints: &[
        ("visibilityTimeout timeout ackWait", Hint::Use("lease")),
        ("retries maxAttempts tries", Hint::Use("attempts")),
        ("limiter rateLimit", Hint::Use("rate")),
        ("removeOnComplete resultExpires results retention", Hint::Use("keep")),
        PAUSED,
    ],
    ..Schema::of(&QUEUE_FIELDS)
};

const FEED: Schema = Schema {
    hints: &[("sources patterns pattern names", Hint::Use("channels")), ("types", Hint::Use("events"))],
    ..Schema::of(&FEED_FIELDS)
};

const CHANNEL: Schema = Schema {
    names: &create::POST_FIELDS,
    objects: &[("history", HISTORY), ("queue", QUEUE), ("feed", FEED)],
    hints: &[
        ("ttl expires expiresIn expiry lifetime idleTimeout", Hint::Use("timeout")),
        ("limit clients maxClients maxConnections", Hint::Use("clientLimit")),
        ("type mode kind", Hint::Use("pattern")),
        ("retain retention replay", Hint::Use("history")),
        ("persist persistent persistence", Hint::Use("durable")),
        (
            "concurrency rate lease attempts backoff keep groupLimit groupSize ordered",
            Hint::Sentence("Set it inside \"queue\", such as {\"concurrency\":20,\"rate\":\"10/s\"}."),
        ),
        PAUSED,
        (
            "size bytes historySize historyTtl historyBytes",
            Hint::Sentence("Set the limits inside \"history\", such as {\"size\":100,\"ttl\":\"5m\"}."),
        ),
        ("name id", Hint::Sentence("A channel gets its name from the path of PUT /channels/{name}.")),
        ("presence presenceState", Hint::Sentence("Only named channels have presence. Use PUT /channels/{name}.")),
    ],
    is_from_response: |name, value| match name {
        "presence" | "presenceState" => value == "false",
        _ => ["id", "name", "clients", "paused", "pausedUntil"].contains(&name),
    },
};

const TOKEN: Schema = Schema {
    hints: &[
        (
            "expire expires expiresIn expiresAt expiry expiration exp lifetime timeout maxAge duration validFor",
            Hint::Use("ttl"),
        ),
        ("scope scopes permissions rights can", Hint::Use("may")),
    ],
    ..Schema::of(&scoped_tokens::MEMBERS)
};

const WEBHOOK: Schema = Schema {
    objects: &[("batch", Schema::of(&hooks::BATCH_FIELDS))],
    hints: &[
        ("cursor from after start", Hint::Use("since")),
        ("secret", Hint::Sentence("The server generates the secret, and returns it once.")),
    ],
    ..Schema::of(&hooks::FIELDS)
};
const EXISTING_WEBHOOK: Schema = Schema { is_from_response: |name, _| ["cursor", "state"].contains(&name), ..WEBHOOK };

const REVOCATION: Schema = Schema {
    hints: &[("ttl duration for until expires expiresIn banFor permanent", Hint::Use("ban"))],
    ..Schema::of(&revocations::FIELDS)
};

const SINCE: (&str, Hint) = ("cursor after from offset start", Hint::Use("since"));

const POLL: Schema = Schema {
    hints: &[SINCE, ("timeout", Hint::Use("wait")), ("count max", Hint::Use("limit")), ("sort", Hint::Use("order"))],
    ..Schema::of(&["since", "lastEventId", "before", "limit", "wait", "order"])
};

const STREAM: Schema = Schema {
    hints: &[SINCE, ("ping keepalive", Hint::Use("heartbeat"))],
    ..Schema::of(&[
        "since",
        "lastEventId",
        "format",
        "beat",
        "heartbeat",
        "retry",
        "echo",
        "pull",
        "channels",
        "partial",
        "keys",
    ])
};

/// The handshake of a WebSocket.
const SOCKET: Schema = Schema {
    hints: &[SINCE, ("delay at group replace", Hint::Sentence("Set it in each publish operation on /connect."))],
    ..Schema::of(&[
        "since",
        "lastEventId",
        "echo",
        "pull",
        "channels",
        "partial",
        "keys",
        "beat",
        "prefetch",
        "confirm",
        "worker",
    ])
};

const REQUEST: Schema = Schema { hints: &[("timeout", Hint::Use("wait"))], ..Schema::of(&["wait", "replies"]) };

const LEASE_FOR: (&str, Hint) = ("lease ttl duration visibilityTimeout", Hint::Use("for"));
const ONLY_NACK: (&str, Hint) = ("delay dead", Hint::Sentence("It applies only to a nack."));
const ONLY_LEASE: (&str, Hint) = ("limit wait", Hint::Sentence("It applies only to POST /leases."));
const ONLY_EXTEND: (&str, Hint) = ("for", Hint::Sentence("It applies only to POST /leases and to an extend."));

const LEASE: Schema = Schema {
    hints: &[
        ("timeout", Hint::Use("wait")),
        ("count max prefetch", Hint::Use("limit")),
        // These are spelled almost like `acks`, which would delete the failed tasks.
        ("nack nacks", Hint::Sentence("Send each nack to POST /channels/{id}/leases/{lease}/nack.")),
        LEASE_FOR,
        ONLY_NACK,
        ("result results resultOmitted resultsOmitted", Hint::Sentence("Send \"results\" in the body, by lease.")),
    ],
    ..Schema::of(&["limit", "wait", "for", "acks", "worker", "auth"])
};
const LEASE_BODY: Schema =
    Schema { names: &["limit", "wait", "for", "acks", "worker", "results", "resultsOmitted", "auth"], ..LEASE };

const ACK: Schema = Schema {
    hints: &[("result resultOmitted", Hint::Sentence("Send it in a JSON body.")), ONLY_NACK, ONLY_LEASE, ONLY_EXTEND],
    ..NO_OPTIONS
};
const ACK_BODY: Schema = Schema { names: &["result", "resultOmitted", "auth"], ..ACK };

const NACK: Schema = Schema {
    hints: &[("backoff retryAfter wait timeout for", Hint::Use("delay")), ONLY_LEASE],
    ..Schema::of(&["delay", "at", "dead", "error", "stack", "auth"])
};

const EXTEND: Schema = Schema {
    hints: &[LEASE_FOR, ("timeout delay", Hint::Use("for")), ONLY_NACK, ONLY_LEASE],
    is_from_response: |name, value| name == "lease" && LeaseText::parse(text::value(value)).is_some(),
    ..Schema::of(&["for", "auth"])
};

const PAUSE: Schema = Schema {
    hints: &[("delay duration timeout ttl seconds at until", Hint::Use("for")), ONLY_LEASE],
    ..Schema::of(&["for", "auth"])
};

/// A resume, or the run, cancel, retry or discard of one task.
const NO_OPTIONS: Schema = Schema { hints: &[ONLY_NACK, ONLY_LEASE, ONLY_EXTEND], ..Schema::of(&["auth"]) };

const META_HINTS: [(&str, Hint); 6] = [
    ("name event", Hint::Sentence("Send the header WRS-Name.")),
    ("user sender", Hint::Sentence("Send the header WRS-User.")),
    ("key idempotencyKey jobId", Hint::Sentence("Send the header Idempotency-Key.")),
    ("traceparent tracestate", Hint::Sentence("Send it as a header.")),
    ("countdown", Hint::Use("delay")),
    ("eta runAt startAfter due", Hint::Use("at")),
];
const PUBLISH: Schema =
    Schema { hints: &META_HINTS, ..Schema::of(&["delay", "at", "group", "replace", "keys", "resent"]) };
const PUBLISH_HEADERS: Schema = Schema {
    hints: &[
        ("delay at group replace", Hint::Sentence("Set it as a query parameter.")),
        ("event", Hint::Use("Name")),
        META_HINTS[2],
    ],
    ..Schema::of(&["Name", "User"])
};
const RELEASE: Schema = Schema::of(&["delay", "at", "pause", "auth"]);
const ONE_TASK: Schema = Schema { hints: &[("state", Hint::Use("finished"))], ..Schema::of(&["finished", "auth"]) };
const TASK_LIST: Schema = Schema {
    hints: &[("status", Hint::Use("state")), ("finished", Hint::Sentence("Use state=finished."))],
    ..Schema::of(&["state", "group", "after", "limit"])
};

/// The fields of the operations on `/connect`.
pub(crate) const OPERATION_FIELDS: [&str; 18] = [
    "op", "id", "channel", "token", "since", "echo", "pull", "data", "type", "name", "key", "delay", "group",
    "pipeline", "state", "resent", "replace", "at",
];
pub(crate) const SUBSCRIBE_OPERATION: Schema = Schema { hints: &[SINCE], ..Schema::of(&OPERATION_FIELDS) };
pub(crate) const OTHER_OPERATION: Schema = Schema {
    hints: &[("event", Hint::Use("name")), ("idempotencyKey jobId", Hint::Use("key"))],
    ..Schema::of(&OPERATION_FIELDS)
};

/// Checks a publish to one channel.
#[inline]
pub(crate) fn check_publish(query: Query<'_>, headers: &FieldBlock) -> Result<(), Problem> {
    if !query.raw().is_empty() {
        Warnings::default().check_query(query, &PUBLISH)?;
    }
    PUBLISH_HEADERS.check_headers(headers)
}

/// Refuses the parameters of a task, in a publish to a channel that is not a work queue.
#[inline]
pub(crate) fn refuse_task_parameters(query: Query<'_>) -> Result<(), Problem> {
    for name in query.names().filter(|name| !is_credential(name)) {
        let is = |known| text::is_same_name(known, &name);
        if (is("delay") && !matches!(DELAY.in_query(query), Ok(None | Some(0))))
            || (is("at") && query.first("at").is_some_and(|at| !at.is_empty()))
            || (is("group") && query.first("group").is_some_and(|group| !group.is_empty()))
            || (is("replace") && switch(query, "replace") != Ok(Some(false)))
        {
            return Err(mistake("parameter", &name, "It applies only to work queues."));
        }
    }
    Ok(())
}

impl Warnings {
    /// For a request other than a publish to one channel or a read from one.
    pub(crate) fn of_route(route: &Route<'_>, query: Query<'_>, body: &[u8]) -> Result<Self, Problem> {
        let mut warnings = Warnings::default();
        let mut in_body = |schema: &Schema| warnings.check_only_body(query, body, schema);
        match route {
            Route::PutChannel(_) => in_body(&Schema { names: &create::PUT_FIELDS, ..CHANNEL })?,
            Route::Channel(_, ChannelCall::Update) => in_body(&Schema { names: &create::PATCH_FIELDS, ..CHANNEL })?,
            Route::CreateChannel => in_body(&CHANNEL)?,
            Route::CreateChannelByGet => {
                warnings.check_query(query, &Schema { names: &create::QUERY_FIELDS, ..CHANNEL })?
            }
            Route::Channel(_, ChannelCall::CreateToken) => in_body(&TOKEN)?,
            Route::Channel(_, ChannelCall::Hooks(HookCall::Create)) => in_body(&WEBHOOK)?,
            Route::Channel(_, ChannelCall::Hooks(HookCall::Replace(_))) => in_body(&EXISTING_WEBHOOK)?,
            Route::Channel(_, ChannelCall::Hooks(HookCall::Replay(_))) => {
                warnings.check_query(query, &Schema { hints: &[SINCE], ..Schema::of(&["since"]) })?
            }
            Route::Channel(_, ChannelCall::Connect) => warnings.check_query(query, &SOCKET)?,
            Route::Channel(_, ChannelCall::Request) => {
                warnings = Warnings::for_headers();
                warnings.check_query(query, &REQUEST)?;
                warnings.check_duration(query, "wait", Duration::ZERO..=post::WAIT_MAX);
                warnings.check_count(query, "replies", 1..=post::REPLIES_MAX);
            }
            Route::Revocations(RevocationCall::Revoke) => in_body(&REVOCATION)?,
            Route::Recheck => in_body(&Schema::of(&super::rechecks::FIELDS))?,
            Route::Operator(OperatorCall::SetState(_)) => in_body(&Schema::of(&super::presence_state::FIELDS))?,
            Route::Operator(OperatorCall::SetLogLevel) => in_body(&Schema::of(&operator::LEVEL_FIELDS))?,
            Route::Operator(OperatorCall::Connections | OperatorCall::Refusals)
            | Route::Revocations(RevocationCall::List)
            | Route::ListNamespaces
            | Route::Occupancy(_)
            | Route::Presence(_) => {
                warnings.check_query(query, &Schema::of(&["user", "limit"]))?;
                warnings.check_count(query, "limit", 1..=operator::ROWS_MAX as u64);
            }
            Route::Schedules(ScheduleCall::List) => warnings.check_query(query, &Schema::of(&["limit", "after"]))?,
            Route::Schedules(ScheduleCall::Put(_)) => {
                let hints = &[("queue cron timezone tz data", Hint::Sentence("Set it in the JSON body."))];
                warnings.check_query(query, &Schema { hints, ..Schema::of(&[]) })?
            }
            Route::RecoverStorage => warnings.check_query(query, &Schema::of(&["discardData"]))?,
            Route::Queue(call) => {
                let schema = match call.action {
                    QueueAction::Lease => &LEASE,
                    QueueAction::Nack(_) => &NACK,
                    QueueAction::Extend(_) => &EXTEND,
                    // These routes refuse unknown options, so they need no warnings.
                    QueueAction::Cancel("all") | QueueAction::Retry("all") | QueueAction::Discard("all") => {
                        return Ok(warnings);
                    }
                    QueueAction::Ack(_) => &ACK,
                    QueueAction::Cancel(_) | QueueAction::Retry(_) | QueueAction::Discard(_) => &NO_OPTIONS,
                    QueueAction::Pause => &PAUSE,
                    QueueAction::Resume | QueueAction::Run(_) => &NO_OPTIONS,
                    QueueAction::Release(_) => &RELEASE,
                    QueueAction::ListTasks => &TASK_LIST,
                    QueueAction::GetTask(_) => &ONE_TASK,
                    QueueAction::ListDead => return Ok(warnings),
                };
                warnings.check_query(query, schema)?;
                let fields = match call.action {
                    QueueAction::Lease => &LEASE_BODY,
                    QueueAction::Ack(_) => &ACK_BODY,
                    _ => schema,
                };
                warnings.check_body(body, fields)?;
            }
            Route::Multiplexed(Multiplexed::Events | Multiplexed::Ndjson) => return Warnings::of_stream(query),
            Route::Multiplexed(_) => warnings.check_query(query, &SOCKET)?,
            _ => {}
        }
        Ok(warnings)
    }

    pub(crate) fn of_poll(query: Query<'_>) -> Result<Self, Problem> {
        let mut warnings = Warnings::default();
        warnings.check_query(query, &POLL)?;
        warnings.check_duration(query, "wait", Duration::ZERO..=read::WAIT_MAX);
        warnings.check_count(query, "limit", 1..=read::LIMIT_MAX);
        Ok(warnings)
    }

    pub(crate) fn of_stream(query: Query<'_>) -> Result<Self, Problem> {
        let mut warnings = Warnings::for_headers();
        warnings.check_query(query, &STREAM)?;
        warnings.check_duration(query, "heartbeat", HEARTBEAT_RANGE);
        warnings.check_duration(query, "retry", RETRY_RANGE);
        Ok(warnings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::settings::SETTINGS;

    #[test]
    fn every_field_of_the_openapi_document_is_known() {
        let document = crate::documents::openapi();
        let named = Schema { names: &create::PUT_FIELDS, ..CHANNEL };
        for (name, schema) in
            [("NewChannel", CHANNEL), ("NamedChannel", named), ("NewToken", TOKEN), ("NewHook", WEBHOOK)]
        {
            let fields = document["components"]["schemas"][name]["properties"].as_object().unwrap();
            let unknown: Vec<_> = fields.keys().filter(|field| !schema.names.contains(&field.as_str())).collect();
            assert!(unknown.is_empty(), "{name}: add {unknown:?} to the field list of its parser");
        }
    }

    #[test]
    fn every_field_of_a_response_can_be_sent_back() {
        let document = crate::documents::openapi();
        for (name, schema) in [("Channel", CHANNEL), ("Token", TOKEN), ("Hook", EXISTING_WEBHOOK)] {
            for field in document["components"]["schemas"][name]["properties"].as_object().unwrap().keys() {
                let body = format!("{{\"{field}\":false}}");
                assert_eq!(Warnings::default().check_body(body.as_bytes(), &schema), Ok(()), "{name}");
            }
        }
    }

    #[test]
    fn every_channel_setting_has_its_warnings() {
        for setting in SETTINGS {
            let name = setting.name;
            let has_hint = CHANNEL.hints.iter().any(|(names, _)| names.split(' ').any(|hinted| hinted == name));
            assert_eq!(has_hint, setting.needs_name, "a hint must tell POST /channels that {name} needs a name");
            let object = CHANNEL.objects.iter().find(|(object, _)| *object == name);
            assert_eq!(object.map_or(&[][..], |(_, schema)| schema.names), setting.fields, "the fields of {name}");
        }
    }

    #[test]
    fn hints_name_known_fields() {
        for schema in
            [HISTORY, QUEUE, CHANNEL, TOKEN, WEBHOOK, REVOCATION, POLL, STREAM, REQUEST, LEASE, NACK, EXTEND, PUBLISH]
        {
            let hinted = schema.hints.iter().filter_map(|(_, hint)| match hint {
                Hint::Use(name) => Some(name),
                Hint::Sentence(_) => None,
            });
            for name in hinted.chain(schema.objects.iter().map(|(name, _)| name)) {
                assert!(schema.names.contains(name), "{name}");
            }
        }
    }
}
