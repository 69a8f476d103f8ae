//! The options of a published message, whether they come from a request's query and headers, an entry of a batch, or a frame.

use std::sync::Arc;

use super::message_key::MessageKey;
use crate::codec::meta::MessageMeta;
use crate::model::task_options::TaskOptions;

/// What a publisher has requested for a message. A parser has checked only the syntax. `Publish::check` checks the rest, which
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

impl MessageOptions {
    pub(crate) fn group(&self) -> Option<&Arc<str>> {
        self.task.as_ref()?.group.as_ref()
    }

    /// Adds the time that the request's upload has taken to `resent`.
    #[inline]
    pub(crate) fn add_upload_time(&mut self, seconds: impl FnOnce() -> u16) {
        if let Some(key) = self.key.as_mut().filter(|key| key.resent_ms.is_some()) {
            *key = key.after_upload(seconds());
        }
    }
}
