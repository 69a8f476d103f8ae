//! The encodings of channels and webhooks, which the control plane's log and the engine's definitions share.

pub(crate) mod channel_codec;
#[expect(clippy::disallowed_methods, reason = "only shared channels have definitions")]
pub(crate) mod definition_codec;
pub(crate) mod fields;
pub(crate) mod hook_options;
pub(crate) mod hooks;
pub(crate) mod versions;
