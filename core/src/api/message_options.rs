//! The options of a published message, whether they come from a request's query and headers, an entry of a batch, or a frame.

use std::sync::Arc;

use super::message_key::MessageKey;
use crate::codec::meta::MessageMeta;
use crate::model::task_options::TaskOptions;

/// What a publisher has requested for a message. A parser has checked only the syntax. `protocol::publish` checks the rest, which
/// depends on the channel and on the publisher's rights.
#[derive(Clone, Default, Debug)]
pub(crate) struct MessageOptions {
    /// The requested user and event name.
    pub(crate) meta: MessageMeta,
    /// The idempotency key, not yet scoped to its publisher.
    pub(crate) key: Option<MessageKey>,
    /// See [`TaskOptions::into_shared`].
    pub(crate) task: Option<Arc<TaskOptions>>,
}
