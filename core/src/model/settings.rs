//! The settings of a new channel, as a request or a namespace gives them.
//!
//! Errors are sentences for the client. They name the field, its value and the allowed values.

use std::time::Duration;

use super::catalogue::{Channel, Retention};
use super::extras::{ChannelExtras, SEND_BUFFER_MIN, Slow};
use super::pattern::Pattern;
use crate::auth::admission::TokenHash;
use crate::base::text::{self, shorten};
use crate::wire::members;

/// The largest timeout, client limit or history limit. A JSON number represents it exactly.
pub(crate) const NUMBER_MAX: u64 = 1 << 53;
/// The timeout of a channel outside a namespace, in milliseconds.
pub(crate) const TIMEOUT_MS_DEFAULT: u64 = 86_400_000;
/// The timeout of a channel in a namespace, unless its history lasts longer.
const NAMESPACE_TIMEOUT_MS_DEFAULT: u64 = 600_000;
/// The fields of `history`.
pub(crate) const HISTORY_FIELDS: [&str; 3] = ["size", "ttl", "bytes"];

/// Settings of which any may be omitted. An inner `None` stands for no limit, no timeout or no history.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct PartialSettings {
    pub(crate) pattern: Option<Pattern>,
    pub(crate) client_limit: Option<Option<u64>>,
    pub(crate) timeout_ms: Option<Option<u64>>,
    pub(crate) history: Option<Option<Retention>>,
    pub(crate) presence: Option<bool>,
    pub(crate) slow: Option<Slow>,
    pub(crate) send_buffer: Option<usize>,
}

/// The complete and consistent settings of a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ChannelSettings {
    pub(crate) pattern: Pattern,
    pub(crate) client_limit: Option<u64>,
    pub(crate) timeout_ms: Option<u64>,
    pub(crate) history: Option<Retention>,
    pub(crate) extras: ChannelExtras,
}

impl PartialSettings {
    /// The field names, in the order that [`PartialSettings::parse`] expects.
    pub(crate) const FIELDS: [&'static str; 7] =
        ["pattern", "clientLimit", "timeout", "history", "presence", "slow", "sendBuffer"];

    /// Parses the text of each field, as [`members::read`] returns it. `send_buffer_max` is `WRS_SEND_BUFFER`.
    pub(crate) fn parse(fields: [Option<String>; 7], send_buffer_max: usize) -> Result<Self, String> {
        let [pattern, client_limit, timeout, history, presence, slow, send_buffer] =
            fields.each_ref().map(|field| field.as_deref().map(text::value));
        let duration = "milliseconds or a duration such as \"10m\"";
        Ok(PartialSettings {
            pattern: pattern.map(|text| Pattern::parse(text).ok_or_else(|| invalid_pattern(Some(text)))).transpose()?,
            client_limit: client_limit
                .map(|text| limit("clientLimit", text, text::whole, "a whole number"))
                .transpose()?,
            timeout_ms: timeout.map(|text| limit("timeout", text, millis, duration)).transpose()?,
            history: history.map(retention).transpose()?,
            presence: presence
                .map(|text| text::switch(text).ok_or_else(|| invalid("presence", text, "true or false")))
                .transpose()?,
            slow: slow
                .map(|text| Slow::parse(text).ok_or_else(|| invalid("slow", text, "\"close\" or \"skip\"")))
                .transpose()?,
            send_buffer: send_buffer.map(|text| buffer_size(text, send_buffer_max)).transpose()?,
        })
    }

    /// Takes omitted settings from the channel's namespace if it has one, and otherwise from the defaults.
    pub(crate) fn complete(self, namespace: Option<&PartialSettings>) -> Result<ChannelSettings, String> {
        let inherited = namespace.copied().unwrap_or_default();
        let pattern = self.pattern.or(inherited.pattern).ok_or_else(|| invalid_pattern(None))?;
        let history = self.history.or(inherited.history).flatten();
        let extras = ChannelExtras {
            presence: self.presence.or(inherited.presence).unwrap_or_default(),
            slow: self.slow.or(inherited.slow).unwrap_or_default(),
            send_buffer: self.send_buffer.or(inherited.send_buffer),
        };
        let unsupported = |what: &str, value: &str, is_inherited: bool| {
            let remedy =
                if is_inherited { format!("override the namespace with {value}") } else { "remove the field".into() };
            Err(format!("The pattern {} does not support {what}. Use pub-sub, or {remedy}.", pattern.as_str()))
        };
        if history.is_some() && !pattern.keeps_history() {
            return unsupported("\"history\"", "\"history\":false", self.history.is_none());
        }
        if extras.slow == Slow::Skip && pattern != Pattern::PubSub {
            return unsupported("\"slow\":\"skip\"", "\"slow\":\"close\"", self.slow.is_none());
        }
        let default_timeout = match namespace {
            Some(_) => NAMESPACE_TIMEOUT_MS_DEFAULT.max(history.map_or(0, |history| history.ttl_ms)),
            None => TIMEOUT_MS_DEFAULT,
        };
        Ok(ChannelSettings {
            pattern,
            client_limit: self.client_limit.or(inherited.client_limit).flatten(),
            timeout_ms: self.timeout_ms.or(inherited.timeout_ms).unwrap_or(Some(default_timeout)),
            history,
            extras,
        })
    }
}

impl ChannelSettings {
    pub(crate) fn of(channel: &Channel, extras: ChannelExtras) -> Self {
        let Channel { pattern, client_limit, timeout_ms, history, token: _ } = *channel;
        ChannelSettings { pattern, client_limit, timeout_ms, history, extras }
    }

    /// The catalogue's record, without the extras.
    pub(crate) fn channel(&self, token: TokenHash) -> Channel {
        let ChannelSettings { pattern, client_limit, timeout_ms, history, extras: _ } = *self;
        Channel { pattern, client_limit, timeout_ms, token, history }
    }

    /// The names of the fields in which two settings differ.
    pub(crate) fn differences(&self, other: &ChannelSettings) -> Vec<&'static str> {
        let differs = [
            self.pattern != other.pattern,
            self.client_limit != other.client_limit,
            self.timeout_ms != other.timeout_ms,
            self.history != other.history,
            self.extras.presence != other.extras.presence,
            self.extras.slow != other.extras.slow,
            self.extras.send_buffer != other.extras.send_buffer,
        ];
        PartialSettings::FIELDS
            .into_iter()
            .zip(differs)
            .filter_map(|(field, differs)| differs.then_some(field))
            .collect()
    }
}

fn invalid(field: &str, given: &str, allowed: &str) -> String {
    format!("The field \"{field}\" is {:?}; it must be {allowed}.", shorten(given))
}

fn invalid_pattern(given: Option<&str>) -> String {
    let names = Pattern::ALL.map(|pattern| format!("\"{}\"", pattern.as_str())).join(", ");
    match given {
        Some(text) => invalid("pattern", text, &format!("one of {names}")),
        None => format!("The field \"pattern\" is missing; it must be one of {names}."),
    }
}

/// Parses `history`: `true`, `false`, or an object with limits.
fn retention(text: &str) -> Result<Option<Retention>, String> {
    if !text.starts_with('{') {
        let allowed = "true, false, or an object such as {\"size\":100,\"ttl\":\"5m\",\"bytes\":\"1MiB\"}";
        return Ok(text::switch(text).ok_or_else(|| invalid("history", text, allowed))?.then(Retention::default));
    }
    let [size, ttl, bytes] =
        members::read(text.as_bytes(), false, HISTORY_FIELDS).map_err(|fault| fault.to_string())?;
    let limit = |field, text: Option<String>, parse: fn(&str) -> Option<u64>, default| {
        let Some(text) = text else { return Ok(default) };
        parse(&text).filter(|number| (1..=NUMBER_MAX).contains(number)).ok_or_else(|| {
            format!(
                "The field \"{field}\" of \"history\" is {:?}; it must be a whole number from 1 to {NUMBER_MAX}, \
                 optionally with a unit (\"5m\", \"1MiB\").",
                shorten(&text)
            )
        })
    };
    let default = Retention::default();
    Ok(Some(Retention {
        size: limit("size", size, text::whole, default.size)?,
        ttl_ms: limit("ttl", ttl, millis, default.ttl_ms)?,
        bytes: limit("bytes", bytes, text::size, default.bytes)?,
    }))
}

/// Parses -1 as `None`, or a number from 0 to [`NUMBER_MAX`].
fn limit(field: &str, text: &str, parse: fn(&str) -> Option<u64>, unit: &str) -> Result<Option<u64>, String> {
    let number = match text.strip_prefix('-') {
        Some(negative) => match text::whole(negative) {
            Some(1) => return Ok(None),
            zero => zero.filter(|&number| number == 0),
        },
        None => parse(text),
    };
    let error = || invalid(field, text, &format!("{unit}, from 0 to {NUMBER_MAX}, or -1 for no limit"));
    number.filter(|&number| number <= NUMBER_MAX).map(Some).ok_or_else(error)
}

fn buffer_size(text: &str, max: usize) -> Result<usize, String> {
    let allowed = || format!("a size such as \"64KiB\", from {SEND_BUFFER_MIN} to {max} bytes (WRS_SEND_BUFFER)");
    let size = text::size(text).and_then(|size| usize::try_from(size).ok());
    size.filter(|size| (SEND_BUFFER_MIN..=max).contains(size)).ok_or_else(|| invalid("sendBuffer", text, &allowed()))
}

/// Parses a duration. A bare number is in milliseconds.
pub(crate) fn millis(text: &str) -> Option<u64> {
    text::duration(text, Duration::from_millis(1)).and_then(|duration| u64::try_from(duration.as_millis()).ok())
}
