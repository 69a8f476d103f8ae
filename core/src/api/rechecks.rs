//! The request of `POST /rechecks`.

use super::meta::check_user_in_body;
use super::problem::Problem;
use super::revocations::user;
use crate::auth::backend_response::Scope;
use crate::codec::members;
use crate::model::name::ChannelName;

pub(super) const FIELDS: [&str; 3] = ["user", "channel", "auth"];

/// Reads the body.
pub(crate) fn read_scope(body: &[u8]) -> Result<Scope, Problem> {
    let [given_user, channel, _] = members::read(body, true, FIELDS)?;
    check_user_in_body(body)?;
    if given_user.is_none() && channel.is_none() {
        return Err(Problem::bad_request("The field \"user\" or \"channel\" is required."));
    }
    Ok(Scope {
        user: given_user.map(|given| user("field", Some(&given))).transpose()?,
        channel: channel.as_deref().map(ChannelName::parse).transpose()?,
    })
}
