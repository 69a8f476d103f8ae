//! `WRS_JWT_AUDIENCE`: the claims that show that a token is meant for this application.

use serde_json::Value;

use crate::auth::channel_pattern::ClaimPath;
use crate::auth::identity::TokenError::{self, Invalid};

const STANDARD_CLAIM: &str = "aud";

/// Pairs of a claim and a value. A token must match one of them.
#[derive(Debug)]
pub(super) struct Audiences {
    accepted: Vec<(ClaimPath, String)>,
    has_other_claims: bool,
}

/// Reads a JSON array of values for `aud`, or an object with one or more values for each claim.
fn parse_json(text: &str) -> Option<Vec<(String, String)>> {
    let claims = match serde_json::from_str(text).ok()? {
        values @ Value::Array(_) => vec![(STANDARD_CLAIM.to_owned(), values)],
        Value::Object(claims) => claims.into_iter().collect(),
        _ => return None,
    };
    let mut pairs = Vec::new();
    for (claim, values) in claims {
        for value in values.as_array().map_or(std::slice::from_ref(&values), Vec::as_slice) {
            pairs.push((claim.clone(), value.as_str().filter(|value| !value.is_empty())?.to_owned()));
        }
    }
    (!pairs.is_empty()).then_some(pairs)
}

/// Whether a setting looks like JSON, but only counts as one literal audience. A GUID in braces does not look like JSON.
pub(super) fn is_malformed_json(text: &str) -> bool {
    (text.starts_with('[') || text.starts_with('{') && text.contains(':')) && parse_json(text).is_none()
}

impl Audiences {
    /// Any text can be an audience, so the whole setting is always accepted as a value of `aud` too.
    pub(super) fn new(setting: Option<&str>) -> Self {
        let mut pairs = setting.and_then(parse_json).unwrap_or_default();
        let has_other_claims = pairs.iter().any(|(claim, _)| claim != STANDARD_CLAIM);
        pairs.extend(setting.map(|text| (STANDARD_CLAIM.to_owned(), text.to_owned())));
        let accepted = pairs.into_iter().map(|(claim, value)| (ClaimPath::new(&claim), value)).collect();
        Audiences { accepted, has_other_claims }
    }

    /// The claim and the value for a token that is signed here.
    pub(super) fn first(&self) -> Option<&(ClaimPath, String)> {
        self.accepted.first()
    }

    pub(super) fn check(&self, claims: &Value) -> Result<(), TokenError> {
        if self.accepted.iter().any(|(path, wanted)| path.has(claims, &wanted.as_str().into())) {
            return Ok(());
        }
        let standard = claims.get(STANDARD_CLAIM).filter(|claim| !claim.is_null());
        Err(Invalid(match standard {
            _ if self.accepted.is_empty() => match standard {
                Some(claim) if !claim.as_array().is_some_and(Vec::is_empty) => {
                    "The token has the claim \"aud\", but WRS_JWT_AUDIENCE is not set."
                }
                _ => return Ok(()),
            },
            _ if self.has_other_claims => "No claim of the token has a value that WRS_JWT_AUDIENCE lists for it.",
            None => {
                "The token's claim \"aud\" is missing. WRS_JWT_AUDIENCE can name another claim, as in \
                 {\"azp\":\"my-app\"}."
            }
            Some(_) => {
                "The token's claim \"aud\" does not contain WRS_JWT_AUDIENCE. The setting can also list several values, \
                 as in [\"a\",\"b\"], or name another claim, as in {\"azp\":\"my-app\"}."
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::users::fixtures::assert_invalid;

    fn check(setting: &str, claims: Value) -> Result<(), TokenError> {
        Audiences::new(Some(setting)).check(&claims)
    }

    /// The table in `docs/providers.md`.
    #[test]
    fn a_token_must_match_one_value() {
        for (setting, accepted, refused) in [
            ("relay", json!({"aud": "relay"}), json!({"aud": "Relay"})),
            ("relay", json!({"aud": ["web", "relay"]}), json!({"aud": "web relay"})),
            (r#"["web","mobile"]"#, json!({"aud": "mobile"}), json!({"azp": "mobile"})),
            (r#"{"azp":["web","mobile"]}"#, json!({"azp": "web", "aud": "account"}), json!({"aud": "web"})),
            (r#"{"client_id":"web","aud":"web"}"#, json!({"client_id": "web"}), json!({"client_id": "other"})),
            (r#"{"client_id":"web","aud":"web"}"#, json!({"aud": "web"}), json!({})),
            (r#"{"/app/id":"1"}"#, json!({"app": {"id": "1"}}), json!({"app": {"id": 1}})),
            ("web,mobile", json!({"aud": "web,mobile"}), json!({"aud": "web"})),
        ] {
            assert_eq!(check(setting, accepted), Ok(()), "{setting}");
            assert!(check(setting, refused).is_err(), "{setting}");
        }
    }

    #[test]
    fn without_the_setting_a_token_must_have_no_audience() {
        let check = |claims| Audiences::new(None).check(&claims);
        assert_eq!([json!({}), json!({"aud": null}), json!({"aud": []})].map(check), [Ok(()), Ok(()), Ok(())]);
        for audience in [json!("relay"), json!(["relay"]), json!("")] {
            assert_invalid(check(json!({"aud": audience})), "is not set");
        }
    }

    #[test]
    fn the_reason_distinguishes_a_missing_claim_from_a_wrong_one() {
        assert_invalid(check("relay", json!({})), "is missing");
        assert_invalid(check("relay", json!({"aud": "web"})), "does not contain");
        assert_invalid(check(r#"{"azp":"web"}"#, json!({})), "No claim");
    }

    #[test]
    fn malformed_json_is_one_literal_audience_and_never_accepts_everyone() {
        for setting in ["[web]", "[]", r#"[""]"#, r#"["web",1]"#, "{azp:web}", r#"{"azp":[]}"#] {
            assert!(is_malformed_json(setting), "{setting}");
            assert_eq!(check(setting, json!({"aud": setting})), Ok(()));
            assert!(check(setting, json!({})).is_err() && check(setting, json!({"aud": "web", "azp": "web"})).is_err());
        }
        assert!(!["relay", "{6F9619FF-8B86-D011-B42D-00C04FC964FF}", r#"["web"]"#].into_iter().any(is_malformed_json));
    }
}
