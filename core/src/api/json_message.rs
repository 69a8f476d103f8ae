//! A message inside a JSON document: a `publish` operation on `/connect`, or an entry of a batch.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use wrs_storage::protocol::Wait;

use super::check_name;
use super::message_key::{KEY_CHARS_MAX, KeyName, MessageKey, resent_field};
use super::message_options::MessageOptions;
use super::options::task::read_task;
use super::options::{Given, Opt, opt};
use super::problem::{Problem, malformed};
use crate::base::error_code::ErrorCode;
use crate::codec::json::unescape;
use crate::codec::members;
use crate::codec::message::Kind;
use crate::codec::meta::MessageMeta;
use crate::codec::trace::TraceContext;
use crate::model::task_options::TaskOptions;
use crate::settings::Config;

/// Reads a field that must be a string if it is given.
#[inline]
pub(crate) fn str_field<'a>(given: &Given<'a>, option: &Opt) -> Result<Option<Cow<'a, str>>, Problem> {
    given.json(option).map(|json| members::string(json).ok_or_else(|| not_a_string(option))).transpose()
}

#[cold]
fn not_a_string(option: &Opt) -> Problem {
    malformed(format!("The field \"{}\" must be a string of valid Unicode.", option.name))
}

#[derive(Clone, Debug)]
pub(crate) struct JsonMessage {
    pub(crate) kind: Kind,
    pub(crate) payload: Vec<u8>,
    pub(crate) options: MessageOptions,
}

/// The options of a message that do not come from its fields, or that apply if it omits a field.
#[derive(Default)]
pub(crate) struct Defaults {
    pub(crate) wait: Wait,
    pub(crate) key: Option<KeyName>,
    pub(crate) resent_ms: Option<u32>,
    pub(crate) trace: Option<TraceContext>,
    /// Whether the field `type` names a command of the outbox, which has no payload.
    pub(crate) is_command: bool,
}

impl JsonMessage {
    pub(crate) fn parse(given: &Given, defaults: Defaults, config: &Config) -> Result<Self, Problem> {
        let data = given.json_or_null(&opt::DATA).ok_or_else(|| malformed("The field \"data\" is required."))?;
        let text = || members::string(data).map(Cow::into_owned).ok_or_else(|| not_a_string(&opt::DATA));
        let string = data.get().strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        let (kind, payload): (Kind, Vec<u8>) = match str_field(given, &opt::TYPE)?.as_deref() {
            _ if defaults.is_command => (Kind::Text, Vec::new()),
            None | Some("text") if let Some(string) = string => {
                (Kind::Text, unescape(string.as_bytes()).map_or_else(|| text().map(String::into_bytes), Ok)?)
            }
            None | Some("text") => (Kind::Text, data.get().into()),
            Some("binary") => {
                let invalid = |_| malformed("The field \"data\" of a binary message must be Base64 with padding.");
                (Kind::Binary, STANDARD.decode(text()?).map_err(invalid)?)
            }
            Some(_) => return Err(malformed("The field \"type\" must be \"text\" or \"binary\".")),
        };
        let (name, key) = (str_field(given, &opt::NAME)?, str_field(given, &opt::KEY)?);
        let mut message = JsonMessage::new(kind, payload, name, key, config)?;
        let resent_ms = given.json(&opt::RESENT).map(resent_field).transpose()?.or(defaults.resent_ms);
        let task = TaskOptions { trace: defaults.trace, ..read_task(given, defaults.wait)? };
        message.options.task = task.into_shared();
        message.options.key = MessageKey::new(message.options.key.map(|key| key.name).or(defaults.key), resent_ms)?;
        Ok(message)
    }

    /// Checks a message that was decoded from another format.
    pub(crate) fn new(
        kind: Kind,
        payload: impl Into<Vec<u8>>,
        name: Option<impl Deref<Target = str>>,
        key: Option<impl Deref<Target = str>>,
        config: &Config,
    ) -> Result<Self, Problem> {
        let payload = payload.into();
        if payload.len() > config.message_bytes_max {
            return Err(Problem::message_too_large(config.message_bytes_max).coded(ErrorCode::TooLarge));
        }
        let key = match key {
            Some(key) if key.is_empty() || key.len() > KEY_CHARS_MAX || !key.is_ascii() => {
                return Err(malformed(format!("The field \"key\" must have 1 to {KEY_CHARS_MAX} ASCII characters.")));
            }
            key => key.map(|key| KeyName::parse(key.as_bytes())),
        };
        name.as_deref().map(check_name).transpose()?;
        let meta = MessageMeta { user: None, name: name.as_deref().map(Arc::from) };
        let options = MessageOptions { meta, key: MessageKey::new(key, None)?, task: None };
        Ok(JsonMessage { kind, payload, options })
    }
}
