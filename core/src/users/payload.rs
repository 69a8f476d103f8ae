//! Parses the payload of a JWT, and notices if a repeated key overwrites a list of rights.
//!
//! The last value of a repeated key applies, as RFC 7519 allows. Some libraries write a key twice, such as Ruby's for a hash with
//! both a symbol and a string. A restriction in the first value would then be lost. The claims in [`UNIQUE`] must not repeat at all.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde_json::map::Entry;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::claim_names::{OWN, RIGHTS};
use crate::auth::identity::TokenError;

const UNIQUE: [&str; 5] = ["sub", "exp", "nbf", "iss", "aud"];

/// The claims of a token, before any check.
#[derive(Default)]
pub(super) struct Payload {
    fields: Map<String, Value>,
    has_lost_rights: bool,
}

impl Payload {
    pub(super) fn into_claims(self) -> Result<Value, TokenError> {
        if self.has_lost_rights {
            return Err(TokenError::Invalid(
                "The token repeats the claim \"wrs\", \"wrs.receive\" or \"wrs.send\" with different rights.",
            ));
        }
        Ok(Value::Object(self.fields))
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Object::Claims)
    }
}

/// The object that is being parsed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Object {
    Claims,
    /// The value of the claim `wrs`.
    Own,
}

impl Object {
    /// Whether rights are lost if the value of `key` changes from `old` to `new`.
    fn loses_rights(self, key: &str, old: &Value, new: &Value) -> bool {
        match self {
            Object::Claims => {
                key == OWN && RIGHTS.iter().any(|right| old.get(right).is_some_and(|list| new.get(right) != Some(list)))
            }
            Object::Own => RIGHTS.contains(&key) && old != new,
        }
    }
}

impl<'de> Visitor<'de> for Object {
    type Value = Payload;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Payload, A::Error> {
        let mut payload = Payload::default();
        while let Some(key) = object.next_key::<String>()? {
            let value = if self == Object::Claims && key == OWN {
                let (own, has_lost_rights) = parse_own(object.next_value()?).map_err(A::Error::custom)?;
                payload.has_lost_rights |= has_lost_rights;
                own
            } else {
                object.next_value()?
            };
            match payload.fields.entry(key) {
                Entry::Vacant(entry) => _ = entry.insert(value),
                Entry::Occupied(entry) if self == Object::Claims && UNIQUE.contains(&entry.key().as_str()) => {
                    return Err(A::Error::custom("a registered claim is repeated"));
                }
                Entry::Occupied(mut entry) => {
                    payload.has_lost_rights |= self.loses_rights(entry.key(), entry.get(), &value);
                    entry.insert(value);
                }
            }
        }
        Ok(payload)
    }
}

/// Returns the value of the claim `wrs`, which may have any type, and whether it has lost rights.
fn parse_own(json: &RawValue) -> serde_json::Result<(Value, bool)> {
    if !json.get().starts_with('{') {
        return Ok((serde_json::from_str(json.get())?, false));
    }
    let own = serde_json::Deserializer::from_str(json.get()).deserialize_map(Object::Own)?;
    Ok((Value::Object(own.fields), own.has_lost_rights))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users::fixtures::assert_invalid;

    fn parse(json: &str) -> Result<Value, TokenError> {
        serde_json::from_str::<Payload>(json).unwrap().into_claims()
    }

    #[test]
    fn a_repeated_key_must_not_overwrite_rights() {
        for json in [
            r#"{"wrs": {"receive": ["a:1"]}, "wrs": {"info": 1}}"#,
            r#"{"wrs": {"send": null}, "wrs": null}"#,
            r#"{"wrs": {"send": []}, "w\u0072s": {"send": ["a:*"]}}"#,
            r#"{"wrs":  {"receive": [], "receive": ["a:*"]}}"#,
        ] {
            assert_invalid(parse(json), "repeats the claim");
        }
    }

    #[test]
    fn otherwise_the_last_value_applies() {
        for json in [
            r#"{"name": "a", "name": "b", "send": [1], "send": [2], "a": {"wrs": {"send": [], "send": [1]}}}"#,
            r#"{"wrs": {"info": 1, "info": 2}, "wrs": {"send": [], "send": []}}"#,
            r#"{"wrs": {"send": ["a:1"]}, "wrs": {"send": ["a:1"], "info": 1}}"#,
            r#"{"wrs": null, "wrs": ["a:1"]}"#,
        ] {
            assert_eq!(parse(json), Ok(serde_json::from_str(json).unwrap()));
        }
    }
}
