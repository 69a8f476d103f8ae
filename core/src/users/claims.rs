//! Turns the claims of a verified token into an [`Identity`].

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value};

use super::claim_names::{INFO, OWN, RIGHTS, miscased_rights, stray_claims};
use crate::auth::channel_pattern::{ChannelPattern, ClaimPath};
use crate::auth::identity::TokenError::{self, Invalid};
use crate::auth::identity::{Identity, Rights, Validity};
use crate::auth::pattern_set::PatternSet;
use crate::base::name::invalid_rest;
use crate::settings::JwtSettings;

const USER_BYTES_MAX: usize = 255;
const PATTERNS_MAX: usize = 128;
const INFO_BYTES_MAX: usize = 512;

#[derive(Debug)]
pub(super) struct ClaimsReader {
    user: ClaimPath,
    info: Vec<ClaimPath>,
    max_ttl: Duration,
    leeway: Duration,
}

impl ClaimsReader {
    pub(super) fn new(settings: &JwtSettings) -> Self {
        ClaimsReader {
            user: ClaimPath::new(&settings.user_claim),
            info: settings.info_claims.iter().map(|claim| ClaimPath::new(claim)).collect(),
            max_ttl: settings.max_ttl,
            leeway: settings.leeway,
        }
    }

    /// For how many seconds after its `iat` a token can be valid.
    pub(super) fn lifetime_max(&self) -> u64 {
        (self.max_ttl + self.leeway + Duration::from_millis(999)).as_secs()
    }

    /// Checks everything but expiry and revocation. `millis` is the Unix time.
    pub(super) fn read(&self, claims: Value, millis: u64) -> Result<Identity, TokenError> {
        let user = self.user(&claims)?;
        if let Some(reason) = miscased_rights(&claims) {
            return Err(TokenError::InvalidFor(user, reason.into()));
        }
        self.read_for(user.clone(), claims, millis).map_err(|error| match error {
            Invalid(check) => TokenError::InvalidFor(user, check.into()),
            other => other,
        })
    }

    fn read_for(&self, user: Arc<str>, claims: Value, millis: u64) -> Result<Identity, TokenError> {
        let validity = self.validity(&claims, millis)?;
        let own = match claims.get(OWN) {
            None | Some(Value::Null) => &Value::Null,
            // Go's `omitempty` writes this for a user without channels.
            Some(Value::Object(own)) if own.is_empty() => {
                return Err(Invalid(
                    "The token's claim \"wrs\" is empty. To grant nothing, write \"wrs\":{\"receive\":[]}. To apply the \
                     namespaces' rules, leave \"wrs\" out.",
                ));
            }
            Some(own) if own.is_object() => own,
            Some(_) => return Err(Invalid("The token's claim \"wrs\" is not an object.")),
        };
        let info = self.info(own.get(INFO), &claims);
        let (strays, rights) = match RIGHTS.map(|right| own.get(right)) {
            [None, None] => (stray_claims(&claims), Rights::Rules(claims)),
            [receive, send] => {
                let (receive, send) = (patterns(receive)?, patterns(send)?);
                if receive.len() + send.len() > PATTERNS_MAX {
                    return Err(Invalid("The token's claims \"wrs.receive\" and \"wrs.send\" exceed 128 patterns."));
                }
                (Box::default(), Rights::Listed { receive, send })
            }
        };
        Ok(Identity::new(user, validity, info, rights).with_strays(strays))
    }

    fn user(&self, claims: &Value) -> Result<Arc<str>, TokenError> {
        match self.user.get(claims) {
            Some(Value::String(user))
                if (1..=USER_BYTES_MAX).contains(&user.len()) && !user.contains(char::is_control) =>
            {
                Ok(user.as_str().into())
            }
            Some(Value::Number(user)) if !user.is_f64() => Ok(user.to_string().into()),
            Some(_) => Err(Invalid(
                "The token's user (\"sub\", or the claim in WRS_JWT_USER) must be an integer, or 1 to 255 bytes without \
                 control characters.",
            )),
            None => Err(Invalid("The token names no user: \"sub\", or the claim in WRS_JWT_USER, is missing.")),
        }
    }

    fn validity(&self, claims: &Value, millis: u64) -> Result<Validity, TokenError> {
        let time = |name| claims.get(name).and_then(Value::as_f64).and_then(|s| Duration::try_from_secs_f64(s).ok());
        let expires = time("exp").ok_or(Invalid("The token's claim \"exp\" is missing or is not a number."))?;
        let issued = time("iat").ok_or(Invalid("The token's claim \"iat\" is missing or is not a number."))?;
        let latest = Duration::from_millis(millis) + self.leeway;
        if issued > latest {
            return Err(Invalid(
                "The token's claim \"iat\" is in the future. It must be in seconds, and the clocks must agree.",
            ));
        }
        if claims.get("nbf").is_some_and(|nbf| !nbf.is_null()) {
            let start = time("nbf").ok_or(Invalid("The token's claim \"nbf\" is not a number."))?;
            if start > latest {
                return Err(Invalid("The token is not valid yet: its claim \"nbf\" is in the future."));
            }
        }
        if expires.as_secs().saturating_sub(issued.as_secs()) > self.max_ttl.as_secs() {
            return Err(Invalid("The token's lifetime (\"exp\" minus \"iat\") exceeds WRS_JWT_MAX_TTL."));
        }
        let ends_at = u64::try_from((expires + self.leeway).as_millis()).unwrap_or(u64::MAX);
        Ok(Validity { issued: issued.as_secs(), expires: expires.as_secs(), ends_at })
    }

    fn info(&self, own: Option<&Value>, claims: &Value) -> Arc<str> {
        let json = own.map(Value::to_string).or_else(|| {
            let shown = self.info.iter().filter_map(|path| Some((path.names().pop()?, path.get(claims)?.clone())));
            Some(shown.collect::<Map<_, _>>())
                .filter(|shown| !shown.is_empty())
                .map(|shown| Value::Object(shown).to_string())
        });
        json.as_deref().filter(|json| json.len() <= INFO_BYTES_MAX).unwrap_or("null").into()
    }
}

fn patterns(claim: Option<&Value>) -> Result<PatternSet, TokenError> {
    const MALFORMED: TokenError =
        Invalid("The token's claims \"wrs.receive\" and \"wrs.send\" must be arrays of patterns such as \"room:*\".");
    const UNESCAPED: TokenError = Invalid(
        "A pattern in the token's claim \"wrs.receive\" or \"wrs.send\" has a character that is not allowed in a name. Build it \
         with segment().",
    );
    let is_unescaped = |text: &Value| {
        text.as_str().is_some_and(|text| text.split(['*', '{', '}']).any(|part| invalid_rest(part).is_some()))
    };
    let parse = |text: &Value| ChannelPattern::parse(text.as_str()?).ok().filter(|pattern| !pattern.has_placeholder());
    match claim {
        None | Some(Value::Null) => Ok(PatternSet::default()),
        Some(Value::Array(texts)) => texts
            .iter()
            .map(|text| parse(text).ok_or_else(|| if is_unescaped(text) { UNESCAPED } else { MALFORMED }))
            .collect(),
        Some(_) => Err(MALFORMED),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::users::fixtures::{NOW, assert_invalid, claims, identity};

    const WEEK: u64 = 7 * 86_400;

    fn read_with(settings: &JwtSettings, fields: Value) -> Result<Identity, TokenError> {
        ClaimsReader::new(settings).read(claims(fields), NOW * 1_000)
    }

    fn read(fields: Value) -> Result<Identity, TokenError> {
        read_with(&JwtSettings::default(), fields)
    }

    #[test]
    fn the_user_is_an_integer_or_1_to_255_bytes_without_control_characters() {
        let longest = "é".repeat(127) + "a";
        for (sub, user) in [(json!("a"), "a"), (json!(42), "42"), (json!(-1), "-1"), (json!(longest), longest.as_str())]
        {
            assert_eq!(&**identity(json!({"sub": sub})).user(), user);
        }
        for sub in
            [json!(""), json!("é".repeat(128)), json!("a\nb"), json!("a\u{85}"), json!(1.5), json!(["a"]), json!(null)]
        {
            assert_invalid(read(json!({"sub": sub})), "must be an integer, or 1 to 255 bytes");
        }
    }

    #[test]
    fn another_user_claim_replaces_sub() {
        let settings = JwtSettings { user_claim: "/ids/oid".to_owned(), ..JwtSettings::default() };
        assert_eq!(&**read_with(&settings, json!({"ids": {"oid": "bob"}})).unwrap().user(), "bob");
        assert_invalid(read_with(&settings, json!({})), "names no user");
    }

    #[test]
    fn times_are_checked_with_a_leeway_of_5_seconds() {
        assert!(read(json!({"iat": NOW + 5, "nbf": NOW + 5})).is_ok() && read(json!({"nbf": null})).is_ok());
        assert_invalid(read(json!({"iat": NOW + 6})), "\"iat\" is in the future");
        assert_invalid(read(json!({"nbf": NOW + 6})), "not valid yet");
        let identity = identity(json!({"exp": NOW as f64 + 60.5}));
        assert_eq!((identity.issued(), identity.expires(), identity.ends_at()), (NOW, NOW + 60, NOW * 1_000 + 65_500));
    }

    #[test]
    fn a_time_that_is_not_a_unix_time_is_refused_and_the_user_is_named() {
        for claim in ["iat", "exp", "nbf"] {
            for value in [json!("1800000000"), json!(-1), json!(1e300), json!(1.8e19), json!(NOW * 1_000)] {
                let error = read(json!({claim: value})).unwrap_err();
                assert_eq!(error.user().map(|user| &**user), Some("ada"));
                assert_invalid::<()>(Err(error), claim);
            }
        }
        assert_invalid(read(json!({"exp": null})), "\"exp\" is missing");
        assert_invalid(read(json!({"iat": null})), "\"iat\" is missing");
    }

    #[test]
    fn the_lifetime_is_at_most_7_days_from_iat() {
        assert!(read(json!({"exp": NOW + WEEK})).is_ok());
        assert_invalid(read(json!({"exp": NOW + WEEK + 1})), "WRS_JWT_MAX_TTL");
        assert_invalid(read(json!({"iat": NOW - WEEK, "exp": NOW + 1})), "WRS_JWT_MAX_TTL");
    }

    #[test]
    fn either_list_of_rights_replaces_the_rules() {
        let listed = |wrs| match identity(json!({"wrs": wrs})).rights() {
            Rights::Listed { receive, send } => Some((receive.len(), send.len())),
            Rights::Rules(_) => None,
        };
        assert_eq!(listed(json!({"receive": ["a:*", "b:1"]})), Some((2, 0)));
        assert_eq!([json!({"send": []}), json!({"receive": null})].map(listed), [Some((0, 0)); 2]);
        assert_eq!([json!(null), json!({"info": 1})].map(listed), [None; 2]);
        assert_invalid(read(json!({"wrs": {}})), "\"wrs\" is empty");
    }

    #[test]
    fn rights_under_another_letter_case_are_refused_and_the_key_is_named() {
        for (claim, key, value) in [
            ("wrs", "Receive", json!(["a:1"])),
            ("wrs", "SEND", json!([])),
            ("wrs", "Send", json!(null)),
            ("wrs", "Send", json!(false)),
            ("wrs", "ſend", json!(["a:1"])),
            ("Wrs", "receive", json!(["a:1", "*"])),
            ("WRS", "Receive", json!(null)),
            ("WRS", "send", json!("a:1")),
        ] {
            let error = read(json!({claim: {"info": 1, key: value}})).unwrap_err();
            assert_eq!(error.user().map(|user| &**user), Some("ada"));
            assert_invalid::<()>(Err(error), &format!("\"{claim}.{key}\" must be written"));
        }
        assert_invalid(read(json!({"wrs": {"receive": ["a:*"], "Receive": ["a:1"]}})), "\"wrs.Receive\"");
        assert_invalid(read(json!({"wrs": {"send": ["a:*"]}, "WRS": {"send": ["a:1"]}})), "\"WRS.send\"");
    }

    #[test]
    fn an_unrelated_claim_with_a_similar_name_is_accepted() {
        let objects = [json!({"Info": 1, "roles": ["a:1"]}), json!({"send": true, "Receive": "weekly", "Send": [1]})];
        for value in objects.into_iter().chain([json!("a:1"), json!(7), json!(null), json!(["a:1"])]) {
            assert!(matches!(identity(json!({"WRS": value})).rights(), Rights::Rules(_)), "{value}");
        }
    }

    #[test]
    fn rights_are_at_most_128_patterns_without_placeholders() {
        let lists = |receive, send| json!({"wrs": {"receive": vec!["a:*"; receive], "send": vec!["a:*"; send]}});
        assert!(read(lists(64, 64)).is_ok());
        assert_invalid(read(lists(64, 65)), "exceed 128 patterns");
        for send in [json!("a:*"), json!([1]), json!(["*"]), json!(["*:*"]), json!(["a:b*"]), json!(["a:*", "a:{sub}"])]
        {
            assert_invalid(read(json!({"wrs": {"send": send}})), "must be arrays of patterns");
        }
        assert_invalid(read(json!({"wrs": ["a:*"]})), "not an object");
    }

    #[test]
    fn info_is_the_own_claim_or_the_configured_ones_and_at_most_512_bytes() {
        let settings =
            JwtSettings { info_claims: vec!["name".into(), "/profile/picture".into()], ..JwtSettings::default() };
        let info = |fields| read_with(&settings, fields).unwrap().info().to_string();
        assert_eq!(
            info(json!({"name": "Ada", "profile": {"picture": "p"}, "email": "e"})),
            r#"{"name":"Ada","picture":"p"}"#
        );
        assert_eq!(info(json!({"name": "Ada", "wrs": {"info": [1]}})), "[1]");
        assert_eq!(info(json!({})), "null");
        assert_eq!(info(json!({"wrs": {"info": "a".repeat(510)}})).len(), 512);
        assert_eq!(info(json!({"name": "Ada", "wrs": {"info": "a".repeat(511)}})), "null");
    }

    proptest! {
        /// A revocation is removed `lifetime_max` after its `notBefore`. No token that it covers may be valid then.
        #[test]
        fn no_accepted_token_outlives_its_revocation(ttl in 1_000..4_000u64, leeway in 0..3_000u64, lifetime in 0..5_000u64) {
            let (max_ttl, leeway) = (Duration::from_millis(ttl), Duration::from_millis(leeway));
            let settings = JwtSettings { max_ttl, leeway, ..JwtSettings::default() };
            if let Ok(identity) = read_with(&settings, json!({"exp": NOW as f64 + lifetime as f64 / 1e3})) {
                prop_assert!(identity.ends_at() <= (NOW + 1 + ClaimsReader::new(&settings).lifetime_max()) * 1_000);
            } else {
                prop_assert!(lifetime > ttl);
            }
        }
    }
}
