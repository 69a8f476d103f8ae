//! The warnings of each route.
//!
//! The known fields of a body are the constants that its parser reads, so a new field needs no change here. List it only if it is
//! a duration or an object.

use std::time::Duration;

use super::operator::{self, OperatorCall};
use super::queue::QueueAction;
use super::revocations::{self, RevocationCall};
use super::route::{ChannelCall, Multiplexed, Route};
use super::stream_timing::{HEARTBEAT_RANGE, RETRY_RANGE};
use super::warnings::{Hint, Schema, Warnings};
use super::{HookCall, create, hooks, post, read, scoped_tokens};
use crate::base::duration_scale::Scale;
use crate::base::text::{is_same_name, shorten};
use crate::codec::http::{FieldBlock, Query};
use crate::model::feed::FEED_FIELDS;
use crate::model::settings::{HISTORY_FIELDS, QUEUE_FIELDS};

const HISTORY: Schema = Schema {
    durations: &[("ttl", Scale::Long)],
    hints: &[
        ("limit count length max messages maxMessages maxLen", Hint::Use("size")),
        ("age maxAge expires expiry duration retention timeout", Hint::Use("ttl")),
        ("maxBytes maxSize memory", Hint::Use("bytes")),
    ],
    ..Schema::of(&HISTORY_FIELDS)
};

const PAUSED: (&str, Hint) = ("paused pause", Hint::Sentence("Use POST /channels/{id}/pause and /resume."));

const QUEUE: Schema = Schema {
    durations: &[("lease", Scale::Long), ("backoff", Scale::Medium), ("keep", Scale::Long)],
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
    durations: &[("timeout", Scale::Long)],
    objects: &[("history", HISTORY), ("queue", QUEUE), ("feed", FEED)],
    hints: &[
        ("ttl expires expiresIn expiry lifetime idleTimeout", Hint::Use("timeout")),
        ("limit clients maxClients maxConnections", Hint::Use("clientLimit")),
        ("type mode kind", Hint::Use("pattern")),
        ("retain retention replay", Hint::Use("history")),
        ("persist persistent", Hint::Use("durable")),
        (
            "concurrency rate",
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
};

const TOKEN: Schema = Schema {
    durations: &[("ttl", Scale::Long)],
    hints: &[
        ("expires expiresIn expiresAt expiry expiration exp lifetime timeout maxAge duration", Hint::Use("ttl")),
        ("scope scopes permissions rights can", Hint::Use("may")),
    ],
    ..Schema::of(&scoped_tokens::MEMBERS)
};
const TOKEN_QUERY: Schema = Schema { hints: &[("may ttl", Hint::Sentence("Send it in the body."))], ..Schema::of(&[]) };

const WEBHOOK: Schema = Schema {
    names: &hooks::FIELDS,
    durations: &[("since", Scale::Long)],
    objects: &[("batch", Schema { durations: &[("delay", Scale::Short)], ..Schema::of(&hooks::BATCH_FIELDS) })],
    hints: &[
        ("cursor from after start", Hint::Use("since")),
        ("secret", Hint::Sentence("The server generates the secret, and returns it once.")),
    ],
};

const REVOCATION: Schema = Schema {
    durations: &[("ban", Scale::Long)],
    hints: &[("ttl duration for until expires", Hint::Use("ban"))],
    ..Schema::of(&revocations::FIELDS)
};

const SINCE: (&str, Hint) = ("cursor after from offset start", Hint::Use("since"));

const POLL: Schema = Schema {
    durations: &[("since", Scale::Long), ("wait", Scale::Medium)],
    hints: &[SINCE, ("timeout", Hint::Use("wait")), ("count max", Hint::Use("limit")), ("sort", Hint::Use("order"))],
    ..Schema::of(&["since", "lastEventId", "before", "limit", "wait", "order"])
};

const STREAM: Schema = Schema {
    durations: &[("since", Scale::Long), ("heartbeat", Scale::Long), ("retry", Scale::Medium)],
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

const REQUEST: Schema = Schema {
    durations: &[("wait", Scale::Medium)],
    hints: &[("timeout", Hint::Use("wait"))],
    ..Schema::of(&["wait", "replies"])
};

const LEASE_FOR: (&str, Hint) = ("lease ttl duration visibilityTimeout", Hint::Use("for"));
const ONLY_NACK: (&str, Hint) = ("delay dead", Hint::Sentence("It applies only to a nack."));
const ONLY_LEASE: (&str, Hint) = ("limit wait", Hint::Sentence("It applies only to POST /leases."));
const ONLY_EXTEND: (&str, Hint) = ("for", Hint::Sentence("It applies only to POST /leases and to an extend."));

const LEASE: Schema = Schema {
    durations: &[("wait", Scale::Medium), ("for", Scale::Long)],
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
    durations: &[("delay", Scale::Medium)],
    hints: &[("backoff retryAfter wait timeout for", Hint::Use("delay")), ONLY_LEASE],
    ..Schema::of(&["delay", "dead", "error", "stack", "auth"])
};

const EXTEND: Schema = Schema {
    durations: &[("for", Scale::Long)],
    hints: &[LEASE_FOR, ("timeout delay", Hint::Use("for")), ONLY_NACK, ONLY_LEASE],
    ..Schema::of(&["for", "auth"])
};

/// A pause, a resume, or the run, cancel, retry or discard of one task.
const NO_OPTIONS: Schema = Schema { hints: &[ONLY_NACK, ONLY_LEASE, ONLY_EXTEND], ..Schema::of(&["auth"]) };

const META_HINTS: [(&str, Hint); 4] = [
    ("name event", Hint::Sentence("Send the header WRS-Name.")),
    ("user sender", Hint::Sentence("Send the header WRS-User.")),
    ("key idempotencyKey jobId", Hint::Sentence("Send the header Idempotency-Key.")),
    ("traceparent tracestate", Hint::Sentence("Send it as a header.")),
];
const TASK_PARAMETERS: [&str; 3] = ["delay", "group", "replace"];
const TASKS: Schema = Schema {
    durations: NACK.durations,
    hints: &META_HINTS,
    ..Schema::of(&["delay", "group", "replace", "keys", "resent"])
};
const TASK_HEADERS: Schema = Schema {
    hints: &[("delay group replace", Hint::Sentence("Set it as a query parameter.")), META_HINTS[2]],
    ..Schema::of(&[])
};
const RELEASE: Schema = Schema { durations: NACK.durations, ..Schema::of(&["delay", "auth"]) };
const ONE_TASK: Schema = Schema { hints: &[("state", Hint::Use("finished"))], ..Schema::of(&["finished", "auth"]) };
const TASK_LIST: Schema = Schema {
    hints: &[("status", Hint::Use("state")), ("finished", Hint::Sentence("Use state=finished."))],
    ..Schema::of(&["state", "group", "after", "limit"])
};

impl Warnings {
    /// For a request other than a publish to one channel or a read from one.
    pub(crate) fn of_route(route: &Route<'_>, query: Query<'_>, body: &[u8]) -> Self {
        let mut warnings = Warnings::default();
        match route {
            Route::PutChannel(_) => warnings.check_body(body, &Schema { names: &create::PUT_FIELDS, ..CHANNEL }),
            Route::Channel(_, ChannelCall::Update) => {
                warnings.check_body(body, &Schema { names: &create::PATCH_FIELDS, ..CHANNEL })
            }
            Route::CreateChannel => warnings.check_body(body, &CHANNEL),
            Route::CreateChannelByGet => {
                warnings.check_query(query, &Schema { names: &create::QUERY_FIELDS, ..CHANNEL })
            }
            Route::Channel(_, ChannelCall::CreateToken) => {
                warnings.check_query(query, &TOKEN_QUERY);
                warnings.check_body(body, &TOKEN);
            }
            Route::Channel(_, ChannelCall::Hooks(HookCall::Create | HookCall::Replace(_))) => {
                warnings.check_body(body, &WEBHOOK)
            }
            Route::Channel(_, ChannelCall::Hooks(HookCall::Replay(_))) => {
                warnings.check_query(query, &Schema { durations: WEBHOOK.durations, ..Schema::of(&["since"]) })
            }
            Route::Channel(_, ChannelCall::Request) => {
                warnings = Warnings::for_headers();
                warnings.check_query(query, &REQUEST);
                warnings.check_duration(query, "wait", Duration::ZERO..=post::WAIT_MAX);
                warnings.check_count(query, "replies", 1..=post::REPLIES_MAX);
            }
            Route::Revocations(RevocationCall::Revoke) => warnings.check_body(body, &REVOCATION),
            Route::Recheck => warnings.check_body(body, &Schema::of(&super::rechecks::FIELDS)),
            Route::Operator(OperatorCall::SetState(_)) => {
                warnings.check_body(body, &Schema::of(&super::presence_state::FIELDS))
            }
            Route::Operator(OperatorCall::SetLogLevel) => {
                warnings.check_body(body, &Schema::of(&operator::LEVEL_FIELDS))
            }
            Route::Operator(OperatorCall::Connections | OperatorCall::Refusals)
            | Route::Revocations(RevocationCall::List)
            | Route::ListNamespaces
            | Route::Occupancy(_)
            | Route::Presence(_) => warnings.check_count(query, "limit", 1..=operator::ROWS_MAX as u64),
            Route::RecoverStorage => warnings.check_query(query, &Schema::of(&["discardData"])),
            Route::Queue(call) => {
                let schema = match call.action {
                    QueueAction::Lease => &LEASE,
                    QueueAction::Nack(_) => &NACK,
                    QueueAction::Extend(_) => &EXTEND,
                    // These routes refuse unknown options, so they need no warnings.
                    QueueAction::Cancel("all") | QueueAction::Retry("all") | QueueAction::Discard("all") => {
                        return warnings;
                    }
                    QueueAction::Ack(_) => &ACK,
                    QueueAction::Cancel(_) | QueueAction::Retry(_) | QueueAction::Discard(_) => &NO_OPTIONS,
                    QueueAction::Pause | QueueAction::Resume | QueueAction::Run(_) => &NO_OPTIONS,
                    QueueAction::Release(_) => &RELEASE,
                    QueueAction::ListTasks => &TASK_LIST,
                    QueueAction::GetTask(_) => &ONE_TASK,
                    QueueAction::ListDead => return warnings,
                };
                warnings.check_query(query, schema);
                let fields = match call.action {
                    QueueAction::Lease => &LEASE_BODY,
                    QueueAction::Ack(_) => &ACK_BODY,
                    _ => schema,
                };
                warnings.check_body(body, fields);
            }
            Route::Multiplexed(Multiplexed::Events | Multiplexed::Ndjson) => return Warnings::of_stream(query),
            _ => {}
        }
        warnings
    }

    /// For a webhook of a history that is given the fields of a work queue's.
    pub(crate) fn of_history_webhook(body: &[u8]) -> Self {
        const SCHEMA: Schema = Schema {
            names: hooks::FIELDS.split_at(hooks::FIELDS.len() - 2).0,
            hints: &[("concurrency timeout", Hint::Sentence("It applies only to work queues."))],
            ..WEBHOOK
        };
        let mut warnings = Warnings::default();
        warnings.check_body(body, &SCHEMA);
        warnings
    }

    /// For a request that adds tasks to one queue.
    pub(crate) fn of_tasks(query: Query<'_>, headers: &FieldBlock) -> Self {
        let mut warnings = Warnings::default();
        warnings.check_query(query, &TASKS);
        warnings.check_headers(headers, &TASK_HEADERS);
        warnings
    }

    /// For a publish to one channel that is not a work queue. `is_echo` says that the response's body is the message itself.
    pub(crate) fn of_messages(query: Query<'_>, is_echo: bool) -> Self {
        let mut warnings = if is_echo { Warnings::for_headers() } else { Warnings::default() };
        for name in query.names().filter(|name| TASK_PARAMETERS.iter().any(|known| is_same_name(known, name))) {
            warnings.push(format!("The parameter {:?} was ignored. It applies only to work queues.", shorten(&name)));
        }
        warnings
    }

    pub(crate) fn of_poll(query: Query<'_>) -> Self {
        let mut warnings = Warnings::default();
        warnings.check_query(query, &POLL);
        warnings.check_duration(query, "wait", Duration::ZERO..=read::WAIT_MAX);
        warnings.check_count(query, "limit", 1..=read::LIMIT_MAX);
        warnings
    }

    pub(crate) fn of_stream(query: Query<'_>) -> Self {
        let mut warnings = Warnings::for_headers();
        warnings.check_query(query, &STREAM);
        warnings.check_duration(query, "heartbeat", HEARTBEAT_RANGE);
        warnings.check_duration(query, "retry", RETRY_RANGE);
        warnings
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::model::settings::SETTINGS;

    #[test]
    fn every_field_of_the_openapi_document_is_known() {
        let document: Value = serde_json::from_slice(&crate::web::openapi::document("0")).unwrap();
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
    fn hints_and_durations_name_known_fields() {
        for schema in
            [HISTORY, QUEUE, CHANNEL, TOKEN, WEBHOOK, REVOCATION, POLL, STREAM, REQUEST, LEASE, NACK, EXTEND, TASKS]
        {
            let hinted = schema.hints.iter().filter_map(|(_, hint)| match hint {
                Hint::Use(name) => Some(name),
                Hint::Sentence(_) => None,
            });
            let durations = schema.durations.iter().map(|(name, _)| name);
            for name in hinted.chain(durations).chain(schema.objects.iter().map(|(name, _)| name)) {
                assert!(schema.names.contains(name), "{name}");
            }
        }
    }
}
