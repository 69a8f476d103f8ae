//! Parses the operations that a client sends on `/connect`.

use serde_json::value::RawValue;

use crate::api::json_message::{Defaults, JsonMessage, str_field};
use crate::api::options::{Given, Judge, Opt, opt, tables};
use crate::api::presence_state::read_value;
use crate::api::problem::{Problem, malformed};
use crate::base::cursor::Since;
use crate::base::text::shorten;
use crate::codec::members::{self, BodyFault};
use crate::model::name::ChannelRef;
use crate::model::presence_state::StateValue;
use crate::settings::Config;
use std::borrow::Cow;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

/// The longest `id`, in bytes.
const ID_BYTES_MAX: usize = 64;

/// The client's `id` of an operation, as it was written.
pub(super) type OperationId = Option<Box<RawValue>>;

/// The options of a subscription.
#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) since: Since,
    pub(super) echo: bool,
    pub(super) pull: bool,
    /// Whether the client has left out the namespace, and expects the same of events.
    pub(super) omits_namespace: bool,
}

#[derive(Debug)]
pub(super) enum ChannelAction {
    Subscribe(Options),
    Unsubscribe,
    Publish(JsonMessage),
    Request(JsonMessage),
    State(StateValue),
}

/// Where the result of an operation goes.
#[derive(Debug)]
pub(super) enum Reply {
    Frame(OperationId),
    /// A frame for each publish of a batch. Their memory stays reserved in the connection's queue.
    Batch(Vec<ChannelOperation>),
    /// The result is part of the first event of a streaming response, at this position of `channels`.
    Position(usize),
    /// The client does not get the result.
    None,
}

/// An operation on one channel.
#[derive(Debug)]
pub(super) struct ChannelOperation {
    pub(super) reply: Reply,
    pub(super) channel: ChannelRef,
    /// Whether the client has sent an id, which `channel` has replaced with the name.
    pub(super) is_by_id: bool,
    /// A channel token for this operation.
    pub(super) token: Option<String>,
    /// The number that keeps publishes in order after a failure. See [`super::pipeline`].
    pub(super) pipeline: Option<NonZeroU32>,
    pub(super) action: ChannelAction,
}

impl ChannelOperation {
    /// An operation without a token or a pipeline.
    pub(super) fn new(reply: Reply, channel: ChannelRef, action: ChannelAction) -> Self {
        ChannelOperation { reply, channel, is_by_id: false, token: None, pipeline: None, action }
    }

    pub(super) fn id(&self) -> Option<&RawValue> {
        if let Reply::Frame(id) = &self.reply { id.as_deref() } else { None }
    }
    /// The approximate memory that it takes while it waits.
    pub(super) fn bytes(&self) -> usize {
        let message = match &self.action {
            ChannelAction::Publish(message) | ChannelAction::Request(message) => {
                message.payload.len() + message.options.meta.name.as_deref().map_or(0, str::len)
            }
            ChannelAction::State(value) => value.as_deref().map_or(0, str::len),
            ChannelAction::Subscribe(_) | ChannelAction::Unsubscribe => 0,
        };
        size_of::<Self>() + ID_BYTES_MAX + message + self.token.as_ref().map_or(0, String::len)
    }
}

#[derive(Debug)]
pub(super) enum Operation {
    Channel(ChannelOperation),
    SubscribeWithState(Box<ChannelOperation>, Arc<str>),
    Token(OperationId, String),
    Ping(OperationId),
    /// The warnings about a frame's unknown fields, and what the frame means without them.
    WithWarnings(Box<(Vec<String>, Parsed)>),
}

/// A frame that is no valid operation, with what could be read of it.
#[derive(Debug)]
pub(super) struct Invalid {
    pub(super) id: OperationId,
    pub(super) channel: Option<String>,
    pub(super) problem: Problem,
}

pub(super) type Parsed = Result<Operation, Box<Invalid>>;

impl From<Problem> for Box<Invalid> {
    fn from(problem: Problem) -> Self {
        Box::new(Invalid { id: None, channel: None, problem })
    }
}

/// Parses a text frame. `now` is the time since the Unix epoch.
pub(super) fn parse(text: &[u8], config: &Config, now: Duration) -> Parsed {
    let text = std::str::from_utf8(text.trim_ascii_start()).map_err(|error| not_json(&error))?;
    // The hints depend on the field `op`, which may come last. So an unknown field is judged for both kinds of operation.
    let (mut given, mut judges) = (Given::new(&tables::OPERATION), None);
    let new_judges = || Box::new([&tables::SUBSCRIBE_OPERATION, &tables::OPERATION].map(|table| Judge::new(table, "")));
    let read = given.add_message(text, &mut |name, written| {
        judges.get_or_insert_with(new_judges).iter_mut().for_each(|judge| judge.note(name, written));
    });
    read.map_err(|fault| match fault {
        BodyFault::Malformed(why) => not_json(&why),
        BodyFault::Unquoted if text.starts_with('{') => not_json(&"its names and strings need double quotes"),
        _ => malformed("Each frame must be one JSON object, such as {\"op\":\"ping\",\"id\":1}."),
    })?;
    let fields = Fields(&given);
    match judges {
        None => fields.parse(config, now),
        Some(judges) => fields.parse_judged(*judges, config, now),
    }
}

#[cold]
fn not_json(why: &dyn std::fmt::Display) -> Problem {
    malformed(format!("The frame is not valid JSON: {why}."))
}

/// A channel that a client has written, as it is repeated in an error.
pub(super) fn echo_channel(text: &str) -> String {
    const CHANNEL_BYTES_MAX: usize = 1_024;
    if text.len() <= CHANNEL_BYTES_MAX { text.to_owned() } else { shorten(text) }
}

fn check_id(id: &RawValue) -> Result<&RawValue, Problem> {
    let is_valid = match id.get().as_bytes() {
        [b'"', ..] => members::string(id).is_some_and(|id| id.len() <= ID_BYTES_MAX),
        number @ [b'-' | b'0'..=b'9', ..] => number.len() <= ID_BYTES_MAX,
        _ => false,
    };
    let invalid =
        || malformed(format!("The field \"id\" must be a number or a string of at most {ID_BYTES_MAX} bytes."));
    is_valid.then_some(id).ok_or_else(invalid)
}

/// Parses one position. An empty text means `now`.
pub(super) fn parse_since(text: &str, now: Duration) -> Result<Since, Problem> {
    if text.trim().is_empty() {
        return Ok(Since::Now);
    }
    Since::parse_at(text, now).map_err(|allowed| malformed(format!("\"since\" must be {allowed}.")))
}

/// The fields of a frame as they were written. They are checked in a second step, so that an error can name the operation's `id`.
#[derive(Clone, Copy)]
struct Fields<'g, 'a>(&'g Given<'a>);

impl<'a> Fields<'_, 'a> {
    #[inline]
    fn parse(self, config: &Config, now: Duration) -> Parsed {
        let id = self.0.json(&opt::ID).map(check_id).transpose()?;
        self.operation(id.map(ToOwned::to_owned), config, now).map_err(|problem| self.invalid(problem))
    }

    /// Parses a frame that has unknown fields.
    #[cold]
    fn parse_judged(self, [of_subscribe, of_other]: [Judge; 2], config: &Config, now: Duration) -> Parsed {
        let judge = if self.required(&opt::OP).is_ok_and(|op| op == "subscribe") { of_subscribe } else { of_other };
        let warnings = judge.finish().map_err(|problem| self.invalid(problem))?;
        Ok(Operation::WithWarnings(Box::new((warnings.into_sentences(), self.parse(config, now)))))
    }

    fn invalid(self, problem: Problem) -> Box<Invalid> {
        let id = self.0.json(&opt::ID).and_then(|id| check_id(id).ok()).map(ToOwned::to_owned);
        let channel = str_field(self.0, &opt::CHANNEL).ok().flatten();
        Box::new(Invalid { id, channel: channel.map(|channel| echo_channel(&channel)), problem })
    }

    #[inline]
    fn required(self, option: &Opt) -> Result<Cow<'a, str>, Problem> {
        str_field(self.0, option)?.ok_or_else(|| malformed(format!("The field \"{}\" is required.", option.name)))
    }

    /// Reads a boolean that defaults to true.
    fn switch(self, option: &Opt) -> Result<bool, Problem> {
        let read = self.0.json(option).map_or(Ok(true), |value| serde_json::from_str(value.get()));
        read.map_err(|_| malformed(format!("The field \"{}\" must be true or false.", option.name)))
    }

    fn operation(self, id: OperationId, config: &Config, now: Duration) -> Result<Operation, Problem> {
        let given = self.0;
        let action = match &*self.required(&opt::OP)? {
            "ping" => return Ok(Operation::Ping(id)),
            "token" => return Ok(Operation::Token(id, self.required(&opt::TOKEN)?.into_owned())),
            "subscribe" => ChannelAction::Subscribe(Options {
                since: self.since(now)?,
                echo: self.switch(&opt::ECHO)?,
                pull: self.switch(&opt::PULL)?,
                omits_namespace: false,
            }),
            "unsubscribe" => ChannelAction::Unsubscribe,
            "state" => ChannelAction::State(read_value(given.json(&opt::PRESENCE_STATE))?),
            "publish" => ChannelAction::Publish(JsonMessage::parse(given, Defaults::default(), config)?),
            _ => {
                return Err(malformed(
                    "The field \"op\" must be subscribe, unsubscribe, publish, state, token or ping.",
                ));
            }
        };
        let channel = self.required(&opt::CHANNEL)?;
        let channel = match action {
            ChannelAction::Subscribe(_) | ChannelAction::Unsubscribe => {
                ChannelRef::parse_wildcard(&channel, config.id_length)?
            }
            _ => super::parse_channel(&channel, config)?,
        };
        let token = str_field(given, &opt::TOKEN)?.map(Cow::into_owned);
        let pipeline = given.json(&opt::PIPELINE).map(|number| serde_json::from_str(number.get())).transpose();
        let pipeline =
            pipeline.map_err(|_| malformed("The field \"pipeline\" must be a number from 1 to 4294967295."))?;
        let operation = ChannelOperation { reply: Reply::Frame(id), channel, is_by_id: false, token, pipeline, action };
        // `subscribe` ignores a state that cannot be set.
        let state =
            given.json(&opt::PRESENCE_STATE).filter(|_| matches!(operation.action, ChannelAction::Subscribe(_)));
        Ok(match read_value(state) {
            Ok(Some(value)) => Operation::SubscribeWithState(Box::new(operation), value),
            _ => Operation::Channel(operation),
        })
    }

    fn since(self, now: Duration) -> Result<Since, Problem> {
        match self.0.json(&opt::SINCE) {
            // A count such as -5 may be written as a number.
            Some(count) if count.get().starts_with('-') => parse_since(count.get(), now),
            _ => parse_since(&str_field(self.0, &opt::SINCE)?.unwrap_or_default(), now),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::base::error_code::ErrorCode;
    use crate::codec::message::Kind;
    use crate::protocol::multiplex::fixtures::{NOW, channel_operation, cursor, id, named};

    fn read(text: &str) -> Parsed {
        parse(text.as_bytes(), &Config::default(), NOW)
    }

    fn options(fields: &str) -> Options {
        match channel_operation(&format!(r#"{{"op":"subscribe","channel":"room:42"{fields}}}"#)).action {
            ChannelAction::Subscribe(options) => options,
            other => panic!("{other:?}"),
        }
    }

    fn published(fields: &str) -> JsonMessage {
        match channel_operation(&format!(r#"{{"op":"publish","channel":"room:42",{fields}}}"#)).action {
            ChannelAction::Publish(message) => message,
            other => panic!("{other:?}"),
        }
    }

    fn ping_id(id: &str) -> Option<String> {
        match read(&format!(r#"{{"op":"ping","id":{id}}}"#)).ok()? {
            Operation::Ping(id) => Some(id?.get().to_owned()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_subscription_starts_now_with_echo_and_pull_by_default() {
        let Options { since, echo, pull, omits_namespace } = options("");
        assert_eq!((since, echo, pull, omits_namespace), (Since::Now, true, true, false));
        let flags = |fields| (options(fields).echo, options(fields).pull);
        assert_eq!([r#","echo":false"#, r#","pull":false"#].map(flags), [(false, true), (true, false)]);
    }

    #[test]
    fn only_unknown_fields_get_warnings() {
        let all = tables::OPERATION
            .options()
            .map(|(Opt { name, .. }, _)| format!("\"{name}\":{}", if *name == "op" { "\"ping\"" } else { "1" }))
            .collect::<Vec<_>>()
            .join(",");
        assert!(matches!(read(&format!("{{{all}}}")), Ok(Operation::Ping(Some(_)))));
        let Ok(Operation::WithWarnings(parsed)) = read(&format!("{{\"colour\":{{}},{all}}}")) else { panic!() };
        assert!(matches!(&*parsed, (warnings, Ok(Operation::Ping(Some(_)))) if warnings.len() == 1), "{parsed:?}");
        assert!(read(r#"{"sinse":1,"op":"ping""#).is_err() && read(r#"{"op":"ping","op":"ping"}"#).is_err());
    }

    #[test]
    fn since_takes_every_kind_of_position() {
        for (value, expected) in [
            (r#""q8Zt1LmC-183""#, Since::Cursor(cursor(183))),
            (r#""all""#, Since::All),
            (r#""-5""#, Since::Last(5)),
            ("-5", Since::Last(5)),
            (r#""30s""#, Since::Age(30_000)),
            (r#""2027-01-15T07:59:00Z""#, Since::Age(60_000)),
            (r#"" ""#, Since::Now),
            ("null", Since::Now),
        ] {
            assert_eq!(options(&format!(r#","since":{value}"#)).since, expected, "{value}");
        }
    }

    #[test]
    fn a_channel_is_a_name_or_an_id() {
        let by_name = channel_operation(r#"{"op":"unsubscribe","channel":"room:42","token":"ab12"}"#);
        assert!(matches!(by_name.action, ChannelAction::Unsubscribe));
        assert_eq!((by_name.channel, by_name.token.as_deref()), (named("room:42"), Some("ab12")));
        let by_id = channel_operation(r#" {"channel":"ab12-CD34","op":"unsubscribe"}"#);
        assert_eq!(by_id.channel, ChannelRef::Id(id(0xAB12_CD34)));
    }

    #[test]
    fn data_is_text_or_json_text_or_base64() {
        for (fields, kind, payload) in [
            (r#""data":"a\nb""#, Kind::Text, &b"a\nb"[..]),
            (r#""data":"""#, Kind::Text, b""),
            (r#""data":{"b": 1.50,"a":[]}"#, Kind::Text, br#"{"b": 1.50,"a":[]}"#),
            (r#""data":null"#, Kind::Text, b"null"),
            (r#""data":"AP8=","type":"binary""#, Kind::Binary, &[0, 255]),
        ] {
            let message = published(fields);
            assert_eq!((message.kind, &message.payload[..]), (kind, payload), "{fields}");
        }
    }

    #[test]
    fn a_publish_keeps_its_name_key_delay_and_pipeline() {
        let options = published(r#""data":1,"name":"typing","key":"k1","delay":"2s""#).options;
        assert_eq!(
            (options.meta.name.as_deref(), options.key.is_some(), options.task.unwrap().wait),
            (Some("typing"), true, wrs_storage::protocol::Wait::For(2_000))
        );
        let last = channel_operation(r#"{"op":"publish","channel":"a:b","data":1,"pipeline":4294967295}"#);
        assert_eq!(last.pipeline, Some(NonZeroU32::MAX));
    }

    #[test]
    fn a_message_above_the_size_limit_gets_413() {
        let config = Config { message_bytes_max: 3, ..Config::default() };
        let read =
            |data| parse(json!({"op": "publish", "channel": "a:b", "data": data}).to_string().as_bytes(), &config, NOW);
        assert!(read("abc").is_ok());
        assert_eq!(read("abcd").unwrap_err().problem.status, 413);
    }

    #[test]
    fn the_token_operation_needs_no_channel() {
        assert!(
            matches!(read(r#"{"op":"token","token":"a.b.c"}"#), Ok(Operation::Token(None, token)) if token == "a.b.c")
        );
    }

    #[test]
    fn an_id_is_a_number_or_a_string_of_up_to_64_bytes_and_keeps_its_spelling() {
        let string = |text: String| format!("\"{text}\"");
        let escaped = string("\\u0041".repeat(64));
        for id in ["0".into(), "-1.50e3".into(), "9".repeat(64), string(String::new()), string("é".repeat(32)), escaped]
        {
            assert_eq!(ping_id(&id).as_ref(), Some(&id));
        }
        for id in ["true".into(), "[1]".into(), "{}".into(), "9".repeat(65), string("é".repeat(32) + "a")] {
            let invalid = read(&format!(r#"{{"op":"ping","id":{id}}}"#)).unwrap_err();
            assert!(invalid.id.is_none() && invalid.problem.detail.contains("\"id\""), "{id}");
        }
    }

    #[test]
    fn an_invalid_frame_is_malformed_and_the_error_names_the_cause() {
        for (text, cause) in [
            ("", "one JSON object"),
            (r#"["ping",1]"#, "one JSON object"),
            (r#"{"op":"ping"}{"op":"ping"}"#, "not valid JSON"),
            (r#"{"op":"ping","op":"token"}"#, "not valid JSON"),
            ("{}", r#""op" is required"#),
            (r#"{"op":"PING"}"#, r#""op" must be subscribe"#),
            (r#"{"op":"token"}"#, r#""token" is required"#),
            (r#"{"op":"subscribe"}"#, r#""channel" is required"#),
            (r#"{"op":"subscribe","channel":5}"#, r#""channel" must be a string"#),
            (r#"{"op":"subscribe","channel":"a:b","echo":"no"}"#, r#""echo" must be true or false"#),
            (r#"{"op":"subscribe","channel":"a:b","since":"soon"}"#, r#""since" must be"#),
            (r#"{"op":"subscribe","channel":"a:b","since":-1.5}"#, r#""since" must be"#),
            (r#"{"op":"publish","channel":"a:b"}"#, r#""data" is required"#),
            (r#"{"op":"publish","channel":"a:b","data":"\ud800"}"#, "valid Unicode"),
            (r#"{"op":"publish","channel":"a:b","data":"!","type":"binary"}"#, "Base64"),
            (r#"{"op":"publish","channel":"a:b","data":1,"pipeline":0}"#, r#""pipeline""#),
            (r#"{"op":"publish","channel":"a:b","data":1,"pipeline":4294967296}"#, r#""pipeline""#),
        ] {
            let Problem { status, code, detail, .. } = read(text).unwrap_err().problem;
            assert_eq!((status.as_u16(), code), (400, Some(ErrorCode::Malformed)), "{text}");
            assert!(detail.contains(cause), "{text}: {detail}");
        }
    }

    #[test]
    fn an_error_repeats_the_id_and_a_channel_of_bounded_length() {
        let refuse =
            |channel: &str| read(&json!({"op": "subscribe", "id": 7, "channel": channel}).to_string()).unwrap_err();
        let Invalid { id, channel, problem } = *refuse("no name");
        assert_eq!(
            (id.unwrap().get(), channel.as_deref(), problem.code),
            ("7", Some("no name"), Some(ErrorCode::BadName))
        );
        assert!(refuse(&"é".repeat(10_000)).channel.unwrap().len() <= 1_024);
    }

    proptest! {
        #[test]
        fn any_text_is_published_unchanged_and_is_charged(text in any::<String>()) {
            let operation = channel_operation(&json!({"op": "publish", "channel": "a:b", "data": text}).to_string());
            let empty = channel_operation(r#"{"op":"publish","channel":"a:b","data":""}"#);
            prop_assert_eq!(operation.bytes() - empty.bytes(), text.len());
            prop_assert!(matches!(operation.action, ChannelAction::Publish(message) if message.payload == text.as_bytes()));
        }
    }
}
