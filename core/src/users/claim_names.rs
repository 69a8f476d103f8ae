//! Finds the claims of a JWT that are meant for wrs, but that it does not read.
//!
//! A token without a list of rights gets all that the namespaces' rules allow, so an overlooked list would widen its rights. A list
//! under another letter case is always refused. A stray claim is refused unless a rule or a backend reads it.

use serde_json::Value;

use crate::auth::channel_pattern::{ChannelPattern, ClaimPath};
use crate::auth::identity::StrayClaim;

/// The claim that holds the rights and the info.
pub(super) const OWN: &str = "wrs";
pub(super) const RIGHTS: [&str; 2] = ["receive", "send"];
pub(super) const INFO: &str = "info";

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

/// The unknown keys in `wrs` and the misplaced lists of a token that has no list of rights.
pub(super) fn stray_claims(claims: &Value) -> Box<[StrayClaim]> {
    let is_misplaced = |key: &str| {
        let dotted = key.split_once('.').filter(|(claim, _)| equals_in_any_case(claim, OWN));
        right_in_any_case(dotted.map_or(key, |(_, right)| right)).is_some()
    };
    let beside = fields(claims).filter(|(key, value)| is_misplaced(key) && looks_like_rights(value));
    let inside = claims.get(OWN).into_iter().flat_map(fields).filter(|(key, _)| *key != INFO);
    let beside = beside.map(|(key, _)| StrayClaim::Beside(key.as_str().into()));
    beside.chain(inside.map(|(key, _)| StrayClaim::Inside(key.as_str().into()))).collect()
}

/// The claim that is not stray if a rule reads this path.
pub(super) fn claim_read_by(path: &ClaimPath) -> Option<StrayClaim> {
    let mut names = path.names().into_iter();
    Some(match names.next()? {
        claim if claim == OWN => StrayClaim::Inside(names.next()?.into()),
        claim => StrayClaim::Beside(claim.into()),
    })
}
