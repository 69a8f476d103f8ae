//! The body and the response of `POST /messages`.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use http::StatusCode;
use serde_json::value::RawValue;
use smallvec::SmallVec;

use super::json_message::{Defaults, JsonMessage, str_field};
use super::message_key::{KeyName, KeyParameters, digest, header_digest};
use super::meta::{check_user, requested_meta, user_field};
use super::options::task::read_wait;
use super::options::{Given, Judge, Opt, body_text, opt, tables};
use super::problem::{Problem, malformed, malformed_body};
use super::response::{put_json_text, put_message};
use super::warnings::Warnings;
use crate::auth::admission::TokenHash;
use crate::base::cursor::Cursor;
use crate::base::error_code::ErrorCode;
use crate::base::text;
use crate::codec::events::put_cursor;
use crate::codec::http::{RequestHead, put_decimal};
use crate::codec::members::{self, BodyFault};
use crate::codec::message::document_bytes_max;
use crate::codec::trace::TraceContext;
use crate::model::task_options::{Confirmed, Repeat, TaskOptions};
use crate::settings::Config;

pub(crate) const BATCH_PATH: &str = "/messages";
/// The maximum number of message-channel pairs in one request.
pub const PAIRS_MAX: usize = 1_000;
/// The address of a client inside the node's own process. No real peer has it, because routers discard it (RFC 6666).
///
/// It confers no rights. In a batch from it, the first failure of a channel gives the channel's later messages 424. An unknown field
/// is an error, and a message can be a command.
pub const OWN_CLIENT: IpAddr = IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1));
/// The header that limits a batch from [`OWN_CLIENT`]. It has the [`Time`](crate::time::Time) after which nothing more is published, a
/// space, and how long the batch may take. Both are in nanoseconds.
pub const DEADLINE_HEADER: &str = "x-deadline";
/// The total payload size of all pairs is limited to this multiple of `WRS_MAX_MESSAGE_SIZE`.
pub(crate) const PAYLOAD_FACTOR: usize = 16;
/// The maximum length of a channel name or id in a request. The response repeats it in the pair's result.
const CHANNEL_BYTES_MAX: usize = 1_024;
/// The usual size of a response without its results, and of each result.
const RESPONSE_BYTES: usize = 128;
const RESULT_BYTES: usize = 96;

/// What a message from [`OWN_CLIENT`] does instead of being published. Its field `type` says that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Command {
    CancelGroup,
    Recheck,
}

/// A message of a batch.
#[derive(Debug)]
pub(crate) struct BatchEntry {
    /// The request's own trace headers do not apply to it, because a client may batch unrelated callers.
    pub(crate) message: JsonMessage,
    /// A channel token for this message only. It is hashed once, because it can be long and is checked for each channel.
    pub(crate) token: Option<TokenHash>,
    pub(crate) command: Option<Command>,
}

/// A message for one channel.
#[derive(Debug)]
pub(crate) struct BatchPair {
    /// The name or the id, as it was written.
    pub(crate) channel: Arc<str>,
    /// An index into [`BatchRequest::entries`].
    pub(crate) entry: usize,
}

/// The content of a request. Most have one message for one channel.
#[derive(Debug)]
pub(crate) struct BatchRequest {
    /// An entry is an error only with `errors=each`.
    pub(crate) entries: SmallVec<Result<BatchEntry, Problem>, 1>,
    pub(crate) pairs: SmallVec<BatchPair, 1>,
    /// The size of the messages' data, counted once per channel.
    pub(crate) data_bytes: usize,
    pub(crate) wants_strict_keys: bool,
    /// `errors=each`: an invalid message fails alone, and each failure has its `detail`.
    pub(crate) wants_each_error: bool,
}

impl BatchRequest {
    /// A pair's channel as it was written, and its message. Returns `None` if that is invalid.
    pub(crate) fn pair(&self, index: usize) -> Option<(&Arc<str>, &BatchEntry)> {
        let BatchPair { channel, entry } = self.pairs.get(index)?;
        Some((channel, self.entries.get(*entry)?.as_ref().ok()?))
    }

    /// Why a pair's message is invalid.
    pub(crate) fn error(&self, index: usize) -> Option<&Problem> {
        self.entries.get(self.pairs.get(index)?.entry)?.as_ref().err()
    }

    pub(crate) fn group(&self, index: usize) -> Option<&Arc<str>> {
        self.pair(index)?.1.message.options.group()
    }
}

/// The outcome of a pair that was published.
#[derive(Clone, Debug)]
pub(crate) struct Receipt {
    pub(crate) cursor: Option<Cursor>,
    /// For a command, the tasks that it has deleted.
    pub(crate) clients: u64,
    pub(crate) task: Option<Arc<TaskOptions>>,
    pub(crate) repeat: Option<Repeat>,
}

/// Reads a request. Its `WRS-User`, `WRS-Name` and `Idempotency-Key` headers and its parameters `delay`, `at` and `resent` apply to
/// the entries that lack those fields.
pub(crate) fn read_batch(
    head: &RequestHead,
    body: &[u8],
    is_own: bool,
    config: &Config,
    warnings: &mut Warnings,
) -> Result<BatchRequest, Problem> {
    let (meta, key) = (requested_meta(&head.headers)?, header_digest(&head.headers)?);
    let query = tables::BATCH.read_query(head.target.query());
    let wait = read_wait(&query)?.unwrap_or_default();
    let wants_each_error = match query.get(&opt::ERRORS).text()?.as_deref() {
        None => false,
        Some("each") => true,
        Some(_) => return Err(malformed("The parameter \"errors\" must be \"each\".")),
    };
    let KeyParameters { is_strict: wants_strict_keys, resent_ms } = KeyParameters::read(head.target.query())?;
    let body = body_text(body).map_err(malformed_body)?;
    let body = text::trim(&body);
    let mut request = BatchRequest {
        entries: SmallVec::new(),
        pairs: SmallVec::new(),
        data_bytes: 0,
        wants_strict_keys,
        wants_each_error,
    };
    let mut bytes = 0_usize;
    let mut add = |fields: &Given, verdict: Result<(), Problem>| {
        let index = request.entries.len();
        // A key is ASCII, so the first byte keeps this input apart from every key of a single message.
        let key = key.map(|key| KeyName::Own(digest(&[&[0xFD], &key.to_le_bytes(), &(index as u64).to_le_bytes()])));
        let defaults = Defaults { wait, key, resent_ms, ..Defaults::default() };
        let (channels, entry) = match verdict.and_then(|()| read_entry(fields, defaults, is_own, config)) {
            Ok((channels, mut entry)) => {
                let own = &mut entry.message.options.meta;
                own.user = own.user.take().or_else(|| meta.user.clone());
                own.name = own.name.take().or_else(|| meta.name.clone());
                bytes = bytes.saturating_add(entry.message.payload.len().saturating_mul(channels.len()));
                (channels, Ok(entry))
            }
            Err(problem) if wants_each_error => (channels_of_invalid(fields)?, Err(problem)),
            Err(problem) => return Err(locate(index, problem)),
        };
        request.entries.push(entry);
        request.pairs.extend(channels.into_iter().map(|channel| BatchPair { channel, entry: index }));
        if request.pairs.len() > PAIRS_MAX { Err(too_many_pairs()) } else { Ok(()) }
    };
    match members::listed_objects(
        body,
        (opt::MESSAGES.name, PAIRS_MAX),
        || Given::new(&tables::BATCH_ENTRY),
        Given::add_known,
    ) {
        Some(entries) => entries.iter().try_for_each(|fields| add(fields, Ok(())))?,
        // Reading one level at a time finds what is wrong or unknown, and where.
        None => {
            let mut judge = Judge::new(&tables::BATCH_ENTRY, if is_own { "" } else { "messages[]" }).strict_if(is_own);
            for entry in listed_entries(body, warnings)? {
                let (fields, verdict) = entry_fields(entry, &mut judge);
                add(&fields, verdict)?;
            }
            warnings.merge(judge.finish()?);
        }
    }
    let limit = config.message_bytes_max.saturating_mul(PAYLOAD_FACTOR);
    if bytes > limit {
        return Err(too_large(format!(
            "The batch has {bytes} bytes of data, counted once per channel. The limit is {limit} bytes ({PAYLOAD_FACTOR} times \
             WRS_MAX_MESSAGE_SIZE)."
        )));
    }
    request.data_bytes = bytes;
    Ok(request)
}

/// Adds the position of a message to an error about it.
fn locate(index: usize, problem: Problem) -> Problem {
    Problem { detail: format!("messages[{index}]: {}", problem.detail).into(), ..problem }
}

fn listed_entries<'b>(body: &'b str, warnings: &mut Warnings) -> Result<SmallVec<&'b RawValue, 1>, Problem> {
    let (mut given, mut judge) = (Given::new(&tables::BATCH_BODY), Judge::new(&tables::BATCH_BODY, ""));
    given.add_message(body, &mut |name, written| judge.note(name, written)).map_err(malformed_body)?;
    warnings.merge(judge.finish()?);
    read_list(&given, &opt::MESSAGES)
}

/// Returns the fields of a message, and the first mistake in their names. A malformed message has no fields.
fn entry_fields<'b>(entry: &'b RawValue, judge: &mut Judge) -> (Given<'b>, Result<(), Problem>) {
    let mut given = Given::new(&tables::BATCH_ENTRY);
    let read = given.add_message(entry.get(), &mut |name, written| judge.note(name, written));
    let problem = match (read, judge.check()) {
        (Ok(()), verdict) => return (given, verdict),
        (Err(BodyFault::Malformed(why)), _) => malformed(format!("The message is malformed: {why}.")),
        (Err(_), _) => malformed("The message is not a JSON object."),
    };
    (Given::new(&tables::BATCH_ENTRY), Err(problem))
}

fn too_large(detail: String) -> Problem {
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail).coded(ErrorCode::TooLarge)
}

/// The error for a body that exceeds its size limit.
pub(crate) fn body_too_large(config: &Config) -> Problem {
    let limit = document_bytes_max(config.message_bytes_max);
    too_large(format!("The body is too large. The limit is {limit} bytes (twice WRS_MAX_MESSAGE_SIZE plus 16 KiB)."))
}

fn too_many_pairs() -> Problem {
    too_large(format!(
        "The batch has more than {PAIRS_MAX} messages, counted once per channel. Split it into several requests."
    ))
}

fn not_a_list(name: &str) -> Problem {
    malformed(format!("The field \"{name}\" must be a list with at least one element."))
}

/// Reads a required list of 1 to [`PAIRS_MAX`] elements.
fn read_list<'b>(given: &Given<'b>, field: &Opt) -> Result<SmallVec<&'b RawValue, 1>, Problem> {
    let invalid = || not_a_list(field.name);
    let json = given.json(field).ok_or_else(invalid)?.get();
    // Counted first, because a long list of short elements takes many times its size in memory.
    match serde_json::from_str::<Vec<serde::de::IgnoredAny>>(json).map_err(|_| invalid())?.len() {
        0 => Err(invalid()),
        1..=PAIRS_MAX => serde_json::from_str(json).map_err(|_| invalid()),
        _ => Err(too_many_pairs()),
    }
}

/// The channels of one entry, which usually has only one.
type ChannelNames = SmallVec<Arc<str>, 1>;

fn channel_names(value: Option<&RawValue>) -> Result<ChannelNames, Problem> {
    let json = value.map(RawValue::get).filter(|json| json.starts_with('[')).ok_or_else(|| not_a_list("channels"))?;
    let mut names = ChannelNames::new();
    let is_complete = members::all_strings(json, |text| {
        names.extend((text.len() <= CHANNEL_BYTES_MAX).then(|| Arc::<str>::from(text)));
        text.len() <= CHANNEL_BYTES_MAX && names.len() <= PAIRS_MAX
    });
    match names.len() {
        count if count > PAIRS_MAX => Err(too_many_pairs()),
        _ if !is_complete => Err(malformed("The field \"channels\" must list channel names or ids.")),
        0 => Err(not_a_list("channels")),
        _ => Ok(names),
    }
}

/// The channels in the results of an invalid message. One that cannot be read is empty, so that the results still match the request.
fn channels_of_invalid(given: &Given) -> Result<ChannelNames, Problem> {
    let name = |json| members::string(json).filter(|name| name.len() <= CHANNEL_BYTES_MAX).unwrap_or_default().into();
    match read_list(given, &opt::CHANNEL_LIST) {
        Ok(list) => Ok(list.into_iter().map(name).collect()),
        Err(problem) if problem.status == StatusCode::PAYLOAD_TOO_LARGE => Err(problem),
        Err(_) => Ok([Arc::from("")].into()),
    }
}

fn read_entry(
    given: &Given,
    defaults: Defaults,
    is_own: bool,
    config: &Config,
) -> Result<(ChannelNames, BatchEntry), Problem> {
    let channels = channel_names(given.json(&opt::CHANNEL_LIST))?;
    let trace = str_field(given, &opt::TRACEPARENT).ok().flatten().and_then(|parent| {
        TraceContext::parse(&parent, &str_field(given, &opt::TRACESTATE).ok().flatten().unwrap_or_default())
    });
    let command = match given.json(&opt::TYPE).filter(|_| is_own).map(RawValue::get) {
        Some("\"cancel-group\"") => Some(Command::CancelGroup),
        Some("\"recheck\"") => Some(Command::Recheck),
        _ => None,
    };
    let mut message = JsonMessage::parse(given, Defaults { trace, is_command: command.is_some(), ..defaults }, config)?;
    let user = given.json(&opt::USER).map(user_field).transpose()?.flatten();
    user.as_deref().map_or(Ok(()), check_user)?;
    message.options.meta.user = user.map(Into::into);
    let token = str_field(given, &opt::TOKEN)?.as_deref().map(TokenHash::of);
    Ok((channels, BatchEntry { message, token, command }))
}

/// Writes the body of a response, with the channel and the outcome of each pair. Its `message` explains the first failure.
pub(crate) fn put_results<'r>(
    body: &mut BytesMut,
    results: impl Iterator<Item = (&'r str, &'r Result<Receipt, Problem>)> + Clone,
    has_strict_keys: bool,
    has_details: bool,
) {
    let mut failures = results.clone().filter_map(|(channel, result)| Some((channel, result.as_ref().err()?)));
    let total = results.clone().count();
    let failed = failures.clone().count();
    body.reserve(RESPONSE_BYTES + RESULT_BYTES * total);
    match failures.next() {
        None => body.extend_from_slice(br#"{"message":"Success: the messages were sent.""#),
        Some((channel, Problem { detail, .. })) => {
            let channel = if channel.is_empty() { "no channel" } else { channel };
            put_message(body, &format!("{failed} of {total} messages failed. The first was for {channel}: {detail}"))
        }
    }
    if has_strict_keys {
        body.extend_from_slice(br#","keys":"strict""#);
    }
    body.extend_from_slice(br#","failed":"#);
    put_decimal(body, failed as u64);
    body.extend_from_slice(br#","data":["#);
    for (index, (channel, result)) in results.enumerate() {
        body.extend_from_slice(if index == 0 { br#"{"channel":"# } else { br#",{"channel":"# });
        put_json_text(body, channel);
        match result {
            Ok(receipt) => put_receipt_fields(body, receipt),
            Err(problem) => put_failure_fields(body, problem, has_details),
        }
        body.put_u8(b'}');
    }
    body.extend_from_slice(b"]}");
}

fn put_receipt_fields(body: &mut BytesMut, receipt: &Receipt) {
    body.extend_from_slice(br#","status":200,"cursor":"#);
    put_cursor(body, receipt.cursor);
    body.extend_from_slice(br#","clients":"#);
    put_decimal(body, receipt.clients);
    if let Some(task) = Confirmed::of(receipt.task.as_deref(), receipt.repeat) {
        put_task_fields(body, task);
    }
}

fn put_task_fields(body: &mut BytesMut, Confirmed { group, at, priority, replaces: _, is_repeated }: Confirmed) {
    if let Some(at) = at {
        body.extend_from_slice(br#","at":"#);
        put_decimal(body, at);
    }
    if let Some(group) = group {
        body.extend_from_slice(br#","group":"#);
        put_json_text(body, group);
    }
    if let Some(priority) = priority {
        body.extend_from_slice(if priority < 0 { br#","priority":-"# } else { br#","priority":"# });
        put_decimal(body, priority.unsigned_abs().into());
    }
    if is_repeated {
        body.extend_from_slice(br#","repeated":true"#);
    }
}

fn put_failure_fields(body: &mut BytesMut, problem: &Problem, has_detail: bool) {
    if has_detail {
        body.extend_from_slice(br#","detail":"#);
        put_json_text(body, &problem.detail);
    }
    body.extend_from_slice(br#","status":"#);
    put_decimal(body, problem.status.as_u16().into());
    body.extend_from_slice(br#","code":"#);
    match problem.code {
        Some(code) => put_json_text(body, code.as_str()),
        None => body.extend_from_slice(b"null"),
    }
    if let Some(group) = &problem.group {
        body.extend_from_slice(br#","group":"#);
        put_json_text(body, group);
    }
    if let Some((_, seconds)) = problem.fields.iter().find(|(name, _)| *name == "Retry-After") {
        body.extend_from_slice(br#","retryAfter":"#);
        body.extend_from_slice(seconds.as_bytes());
    }
}
