//! Turns the claims of a verified token into an [`Identity`].

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value};

use crate::auth::channel_pattern::{ChannelPattern, ClaimPath};
use crate::auth::identity::TokenError::{self, Invalid};
use crate::auth::identity::{Identity, Rights, Validity};
use crate::config::JwtSettings;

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
        self.read_for(user.clone(), claims, millis).map_err(|error| match error {
            Invalid(check) => TokenError::InvalidFor(user, check),
            other => other,
        })
    }

    fn read_for(&self, user: Arc<str>, claims: Value, millis: u64) -> Result<Identity, TokenError> {
        let validity = self.validity(&claims, millis)?;
        let own = match claims.get("wrs") {
            None | Some(Value::Null) => &Value::Null,
            Some(own) if own.is_object() => own,
            Some(_) => return Err(Invalid("The token's claim \"wrs\" is not an object.")),
        };
        let info = self.info(own.get("info"), &claims);
        let rights = match (own.get("receive"), own.get("send")) {
            (None, None) => Rights::Rules(claims),
            (receive, send) => {
                let (receive, send) = (patterns(receive)?, patterns(send)?);
                if receive.len() + send.len() > PATTERNS_MAX {
                    return Err(Invalid("The token's claims \"wrs.receive\" and \"wrs.send\" exceed 128 patterns."));
                }
                Rights::Listed { receive, send }
            }
        };
        Ok(Identity::new(user, validity, info, rights))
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
            Some(shown.collect::<Map<_, _>>()).filter(|shown| !shown.is_empty()).map(|it| Value::Object(it).to_string())
        });
        json.as_deref().filter(|json| json.len() <= INFO_BYTES_MAX).unwrap_or("null").into()
    }
}

fn patterns(claim: Option<&Value>) -> Result<Box<[ChannelPattern]>, TokenError> {
    const MALFORMED: TokenError =
        Invalid("The token's claims \"wrs.receive\" and \"wrs.send\" must be arrays of patterns such as \"room:*\".");
    let parse = |text: &Value| ChannelPattern::parse(text.as_str()?).ok().filter(|it| !it.has_placeholder());
    match claim {
        None | Some(Value::Null) => Ok(Box::default()),
        Some(Value::Array(texts)) => texts.iter().map(parse).collect::<Option<_>>().ok_or(MALFORMED),
        Some(_) => Err(MALFORMED),
    }
}
