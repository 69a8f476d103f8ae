//! What a request's head says about its body: how long it may be, and how it competes for memory.

use crate::api::batch::BATCH_PATH;
use crate::api::routes::Routes;
use crate::auth::admission::Credentials;
use crate::base::time::Time;
use crate::broker::Broker;
use crate::client_memory::Trust;
use crate::codec::http::{BodyKind, RequestHead};
use crate::codec::message::document_bytes_max;
use crate::protocol::first_use::check_publisher;
use crate::protocol::request::deferred_cost;
use crate::protocol::{Adapters, pusher};
use crate::settings::Config;
use crate::telemetry::metrics::Limit;
use crate::transport::SMALL_MESSAGE;

/// Whether the body is a message for one channel or app, which its client may publish.
fn is_allowed_message(config: &Config, broker: &mut Broker, routes: Routes, head: &RequestHead) -> bool {
    if head.target.path().starts_with("/apps/") {
        return pusher::is_signed_by_backend(config, broker, head);
    }
    let Ok((route, _)) = routes.resolve(broker.catalogue(), &head.method, &head.target) else { return false };
    route.publishes_to().is_some_and(|channel| check_publisher(broker, head, channel).is_ok())
}

/// A message may be longer than other bodies.
fn limit(config: &Config, head: &RequestHead, is_message: bool) -> usize {
    match is_message {
        true => config.message_bytes_max,
        // Its tokens can be in the body.
        false if head.target.path() == BATCH_PATH => document_bytes_max(config.message_bytes_max),
        false => config.body_bytes_max,
    }
}

/// The limit for the body of a request after decoding.
pub(super) fn body_max(config: &Config, broker: &mut Broker, routes: Routes, head: &RequestHead) -> usize {
    limit(config, head, is_allowed_message(config, broker, routes, head))
}

/// A channel token can only be checked if the URL names its channel. A message without any token relies on an anonymous rule.
fn is_verified(now: Time, broker: &mut Broker, head: &RequestHead, is_message: bool) -> bool {
    let credentials = Credentials::of(head.target.query(), &head.headers);
    if is_message && (credentials.offer_channel() || head.target.path().starts_with("/apps/")) {
        return true;
    }
    deferred_cost(broker, now, head).is_none()
        && broker
            .authorizer()
            .authenticate(&credentials)
            .is_ok_and(|principal| principal.has_api_token() || principal.identity().is_some())
}

impl Adapters {
    /// The setting that an operator must raise if this request's body is too large.
    #[cold]
    pub(super) fn limit_of_body(&self, config: &Config, broker: &mut Broker, head: &RequestHead) -> Limit {
        let holds_messages = match self.gateway_body_max(config, head) {
            // A gateway adds room for its framing to the limit of a message.
            Some(bytes) => bytes > config.message_bytes_max && bytes != config.body_bytes_max,
            None => head.target.path() == BATCH_PATH || is_allowed_message(config, broker, self.routes, head),
        };
        if holds_messages { Limit::MessageSize } else { Limit::BodySize }
    }

    /// The limit for a body as it is sent, and the trust in its sender. A small body within every limit does not wait for
    /// memory, so it needs no second routing and check of its credentials.
    pub(in crate::protocol) fn transfer_max(
        &self,
        config: &Config,
        now: Time,
        broker: &mut Broker,
        head: &RequestHead,
    ) -> (usize, Trust) {
        let lowest = config.body_bytes_max.min(config.message_bytes_max);
        if matches!(head.body, BodyKind::Length(length) if length <= lowest.min(SMALL_MESSAGE) as u64) {
            return (lowest, Trust::Unverified);
        }
        let of_gateway = self.gateway_body_max(config, head);
        let is_message = of_gateway.is_none() && is_allowed_message(config, broker, self.routes, head);
        let bytes = of_gateway.unwrap_or_else(|| limit(config, head, is_message));
        (bytes, Trust::of(is_verified(now, broker, head, is_message)))
    }
}
