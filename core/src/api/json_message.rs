//! A message inside a JSON document: a `publish` operation on `/connect`, or an entry of a batch.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use wrs_storage::protocol::Wait;

use super::check_name;
use super::message_key::{KEY_CHARS_MAX, KeyName, MessageKey, resent_field};
use super::message_options::MessageOptions;
use super::problem::{Problem, malformed};
use super::queue::{group_field, replace_field};
use super::wait;
use crate::base::error_code::ErrorCode;
use crate::codec::json::unescape;
use crate::codec::message::Kind;
use crate::codec::meta::MessageMeta;
use crate::codec::trace::TraceContext;
use crate::model::task_options::TaskOptions;
use crate::settings::Config;

/// For `#[serde(default, deserialize_with)]`: keeps `null` apart from a missing field.
pub(crate) fn present<'de, D: Deserializer<'de>>(value: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(value).map(Some)
}

/// Reads a field that must be a string if it is given.
pub(crate) fn str_field<'a>(name: &str, value: Option<&'a RawValue>) -> Result<Option<Cow<'a, str>>, Problem> {
    let Some(json) = value.map(RawValue::get) else { return Ok(None) };
    // It is valid JSON, so a string without escapes is the text between its quotes.
    match json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(text) if memchr::memchr(b'\\', text.as_bytes()).is_none() => Ok(Some(Cow::Borrowed(text))),
        _ => serde_json::from_str(json)
            .map(|text| Some(Cow::Owned(text)))
            .map_err(|_| malformed(format!("The field \"{name}\" must be a string of valid Unicode."))),
    }
}

/// Like [`str_field`].
pub(crate) fn string_field(name: &str, value: Option<&RawValue>) -> Result<Option<String>, Problem> {
    Ok(str_field(name, value)?.map(Cow::into_owned))
}

/// The fields of a message as they were written.
#[derive(Clone, Copy, Default)]
pub(crate) struct MessageFields<'a> {
    pub(crate) data: Option<&'a RawValue>,
    /// The field `type`.
    pub(crate) kind: Option<&'a RawValue>,
    pub(crate) name: Option<&'a RawValue>,
    pub(crate) key: Option<&'a RawValue>,
    pub(crate) resent: Option<&'a RawValue>,
    pub(crate) delay: Option<&'a RawValue>,
    pub(crate) at: Option<&'a RawValue>,
    pub(crate) group: Option<&'a RawValue>,
    pub(crate) replace: Option<&'a RawValue>,
}

#[derive(Clone, Debug)]
pub(crate) struct JsonMessage {
    pub(crate) kind: Kind,
    pub(crate) payload: Vec<u8>,
    pub(crate) options: MessageOptions,
}

/// The options of a message that do not come from its [`MessageFields`], or that apply if it omits a field.
#[derive(Default)]
pub(crate) struct Defaults {
    pub(crate) wait: Wait,
    pub(crate) key: Option<KeyName>,
    pub(crate) resent_ms: Option<u32>,
    pub(crate) trace: Option<TraceContext>,
}

impl JsonMessage {
    pub(crate) fn parse(fields: MessageFields, defaults: Defaults, config: &Config) -> Result<Self, Problem> {
        let data = fields.data.ok_or_else(|| malformed("The field \"data\" is required."))?;
        let text = || string_field("data", Some(data)).map(Option::unwrap_or_default);
        let string = data.get().strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        let (kind, payload): (Kind, Vec<u8>) = match str_field("type", fields.kind)?.as_deref() {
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
        let (name, key) = (str_field("name", fields.name)?, str_field("key", fields.key)?);
        let mut message = JsonMessage::new(kind, payload, name, key, config)?;
        let wait = wait::in_fields(fields.delay.map(RawValue::get), fields.at.map(RawValue::get))?;
        let resent_ms = fields.resent.map(resent_field).transpose()?.or(defaults.resent_ms);
        let task = TaskOptions {
            wait: wait.unwrap_or(defaults.wait),
            group: fields.group.map(group_field),
            replaces: fields.replace.map_or(Ok(false), replace_field)?,
            trace: defaults.trace,
        };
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
