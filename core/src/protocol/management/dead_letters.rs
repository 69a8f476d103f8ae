//! Checks the setting `deadLetters`, which lets a queue publish to another channel.

use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::model::channel::{Channel, ChannelText};
use crate::model::name::{ChannelName, ChannelRef};
use crate::protocol::io::Io;
use crate::protocol::request::{HttpRequest, check_escapes, require_api_token};

/// Checks a `target` that a request gives to a queue. `current` is the queue if it exists.
pub(super) fn check_target(
    io: &Io,
    request: &HttpRequest,
    name: Option<&ChannelName>,
    current: Option<&Channel>,
    target: Option<ChannelText>,
) -> Result<(), Problem> {
    let (catalogue, namespaces) = (io.broker.catalogue(), io.broker.namespaces());
    let inherited = name.and_then(|name| namespaces.get(name.namespace())?.settings.queue?.dead_letters());
    let unchanged = current.and_then(|queue| queue.queue_features()?.dead_letters);
    let Some(target) = target.filter(|_| target != inherited && target != unchanged) else { return Ok(()) };
    require_api_token(io.cx.config, request).map_err(|_| {
        Problem::forbidden("The field \"deadLetters\" requires the API token (WRS_AUTH_TOKEN), or a namespace.")
            .because(Reason::ApiToken)
    })?;
    check_escapes(io.broker, target.as_str())?;
    let found = match ChannelRef::parse(target.as_str(), io.cx.config.id_length)? {
        ChannelRef::Id(id) => catalogue.channel(id).cloned(),
        ChannelRef::Name(target) if Some(&target) == name => None,
        ChannelRef::Name(target) => match catalogue.find(target.as_str()) {
            Some(id) => catalogue.channel(id).cloned(),
            // The first report creates it.
            None => namespaces.get(target.namespace()).and_then(|namespace| namespace.settings.complete(None).ok()),
        },
    };
    let is_other = |found: &Channel| current.is_none_or(|queue| !queue.is_same_channel(found));
    match found.is_some_and(|found| found.history.is_some() && found.feed.is_none() && is_other(&found)) {
        true => Ok(()),
        false => Err(Problem::bad_request(format!(
            "The field \"deadLetters\" is {target:?}; it must be a channel with a history, or another work queue, and not a feed."
        ))),
    }
}
