//! Finds the claims of a JWT that are meant for wrs, but that it does not read.
//!
//! A token without a list of rights gets all that the namespaces' rules allow, so an overlooked list widens its rights. A list under
//! another letter case is refused. Other unknown names are only logged, because a rule or a backend may use them.

use std::time::Duration;

use serde_json::Value;

use crate::auth::channel_pattern::ChannelPattern;
use crate::base::text::shorten;
use crate::base::time::Time;
use crate::effect::Actions;
use crate::telemetry::event::Event;

/// The claim that holds the rights and the info.
pub(super) const OWN: &str = "wrs";
pub(super) const RIGHTS: [&str; 2] = ["receive", "send"];
pub(super) const INFO: &str = "info";

/// The most names that a shard logs in one [`LOG_PERIOD`].
const LOGGED_NAMES_MAX: usize = 16;
const LOG_PERIOD: Duration = Duration::from_secs(3_600);

fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Compares with an ASCII `name`. Go's JSON decoder also folds letters outside ASCII, such as `ſ`.
fn equals_in_any_case(key: &str, name: &str) -> bool {
    key.chars().flat_map(char::to_uppercase).eq(name.chars().map(|letter| letter.to_ascii_uppercase()))
}

fn right_in_any_case(key: &str) -> Option<&'static str> {
    RIGHTS.into_iter().find(|right| equals_in_any_case(key, right))
}

/// Whether a value outside the claim `wrs` looks like rights. Go writes an empty list as `null`.
fn looks_like_rights(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(elements) => elements.iter().all(Value::is_string),
        Value::String(text) => ChannelPattern::parse(text).is_ok(),
        _ => false,
    }
}

/// The reason to refuse a token that has rights under another letter case of `wrs`, `receive` or `send`.
pub(super) fn miscased_rights(claims: &Value) -> Option<String> {
    fields(claims).filter(|(claim, _)| equals_in_any_case(claim, OWN)).find_map(|(claim, own)| {
        fields(own).find_map(|(key, value)| {
            // Another application may own a claim such as `WRS`, so there the value must look like rights too.
            let is_suspect = if claim == OWN { !RIGHTS.contains(&key.as_str()) } else { looks_like_rights(value) };
            let right = is_suspect.then(|| right_in_any_case(key))??;
            Some(format!("The token's claim \"{claim}.{key}\" must be written \"{OWN}.{right}\", in lower case."))
        })
    })
}

/// The JSON pointers of the unknown keys in `wrs`, and of lists of rights that are beside `wrs` instead of in it.
pub(super) fn unknown_claims(claims: &Value) -> Vec<String> {
    let is_misplaced = |key: &str| {
        let dotted = key.split_once('.').filter(|(claim, _)| equals_in_any_case(claim, OWN));
        right_in_any_case(dotted.map_or(key, |(_, right)| right)).is_some()
    };
    let beside = fields(claims).filter(|(key, value)| looks_like_rights(value) && is_misplaced(key));
    let inside = claims.get(OWN).into_iter().flat_map(fields);
    let inside = inside.filter(|(key, _)| *key != INFO && !RIGHTS.contains(&key.as_str()));
    let beside = beside.map(|(key, _)| format!("/{key}"));
    beside.chain(inside.map(|(key, _)| format!("/{OWN}/{}", shorten(key)))).take(LOGGED_NAMES_MAX).collect()
}

/// Logs each unknown claim once per period, so that a frequent one neither fills the log nor hides a rare one.
#[derive(Debug, Default)]
pub(super) struct UnknownClaimLog {
    period_end: Time,
    logged: Vec<String>,
    due: Vec<Event>,
}

impl UnknownClaimLog {
    pub(super) fn record(&mut self, now: Time, user: &str, claim: String) {
        if now >= self.period_end {
            self.period_end = now + LOG_PERIOD;
            self.logged.clear();
        }
        if self.logged.len() < LOGGED_NAMES_MAX && !self.logged.contains(&claim) {
            self.logged.push(claim.clone());
            self.due.push(Event::ClaimUnknown { claim, user: user.to_owned() });
        }
    }

    #[inline]
    pub(super) fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    #[cold]
    pub(super) fn log_due(&mut self, out: &mut Actions) {
        self.due.drain(..).for_each(|event| out.log(event));
    }
}
