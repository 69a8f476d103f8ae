//! The adapter for Pusher Channels.

pub mod codec;
