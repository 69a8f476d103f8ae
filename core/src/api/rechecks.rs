//! The request of `POST /rechecks`.

use super::meta::check_user_in_body;
use super::options::{body_text, opt, tables};
use super::problem::Problem;
use super::revocations::user;
use crate::auth::backend_response::Scope;
use crate::model::name::ChannelName;

/// Reads the body.
pub(crate) fn read_scope(body: &[u8]) -> Result<Scope, Problem> {
    let text = body_text(body)?;
    let given = tables::RECHECK.read_body(&text, true)?;
    let (given_user, channel) = (given.get(&opt::USER).text()?, given.get(&opt::CHANNEL).text()?);
    check_user_in_body(body)?;
    if given_user.is_none() && channel.is_none() {
        return Err(Problem::bad_request("The field \"user\" or \"channel\" is required."));
    }
    Ok(Scope {
        user: given_user.map(|given| user("field", Some(&given))).transpose()?,
        channel: channel.as_deref().map(ChannelName::parse).transpose()?,
    })
}
