//! The requests and responses of `/revocations`.

use std::sync::Arc;

use serde::Serialize;

use super::meta::{check_user_in_body, check_user_parameter};
use super::options::{body_text, opt, tables};
use super::problem::Problem;
use crate::base::duration;
use crate::base::text::{self, shorten};
use crate::codec::http::Query;
use crate::model::revocations::{FOREVER, USER_BYTES_MAX, is_user};

/// A method of `/revocations`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RevocationCall {
    Revoke,
    List,
    Lift,
}

/// The body of `POST /revocations`.
#[derive(Debug)]
pub(crate) struct RevokeUser {
    pub(crate) user: Arc<str>,
    /// For how many seconds new tokens are refused too.
    pub(crate) ban: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RevocationRow<'a> {
    pub(crate) user: &'a str,
    pub(crate) not_before: u64,
}

#[derive(Debug, Serialize)]
pub(crate) struct RevocationList<'a> {
    pub(crate) message: &'static str,
    pub(crate) data: Vec<RevocationRow<'a>>,
    /// The value of `after` for the next page.
    pub(crate) next: Option<&'a str>,
}

pub(super) fn user(place: &str, given: Option<&str>) -> Result<Arc<str>, Problem> {
    given.filter(|user| is_user(user)).map(Arc::from).ok_or_else(|| {
        let state = if given.is_some() { "invalid" } else { "missing" };
        Problem::bad_request(format!(
            "The {place} \"user\" is {state}; it must have 1 to {USER_BYTES_MAX} bytes and no control characters."
        ))
        .public()
    })
}

impl RevokeUser {
    pub(crate) fn read(body: &[u8]) -> Result<Self, Problem> {
        let text = body_text(body)?;
        let given = tables::REVOCATION.read_body(&text, true)?;
        check_user_in_body(body)?;
        let user = user("field", given.get(&opt::USER).text()?.as_deref())?;
        let ban = match given.get(&opt::BAN).text()?.as_deref().map(text::value) {
            None => 0,
            Some("-1") => FOREVER,
            Some(text) => duration::millis(text).map(|millis| millis.div_ceil(1_000)).map_err(|error| {
                let allowed = error.expected("a duration such as \"1h\", or -1 for a permanent ban");
                Problem::bad_request(format!("The field \"ban\" is {:?}; it must be {allowed}.", shorten(text)))
            })?,
        };
        Ok(RevokeUser { user, ban })
    }
}

/// Reads the user of `DELETE /revocations`.
pub(crate) fn lifted_user(query: Query<'_>) -> Result<Arc<str>, Problem> {
    check_user_parameter(query)?;
    user("parameter", opt::USER.in_query(query).text()?.as_deref())
}
