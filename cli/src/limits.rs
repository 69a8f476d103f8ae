//! How long a command waits and how much it keeps.

use std::time::Duration;

/// From dialling to a connection that works: name, TCP, TLS, WebSocket handshake. Also from a close frame to its answer.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// From a request to the end of its answer.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a hook, whose URL is asked first.
pub const HOOK_TIMEOUT: Duration = Duration::from_secs(40);
/// The same for an optional check before the actual request.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a change of the cluster, which a node answers when it is a member: it sets limits of its own.
pub const CLUSTER_CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `pub` waits for somebody to send to, and how often it looks.
pub const AUDIENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// See [`AUDIENCE_TIMEOUT`].
pub const AUDIENCE_LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// How long nothing comes after the end of standard input until `connect` takes it that nothing will.
pub const QUIET_AFTER_INPUT: Duration = Duration::from_millis(500);
/// How often it is looked whether a message that is being printed has been taken.
pub const PRINTING_LOOK_INTERVAL: Duration = Duration::from_millis(10);
/// Channels that `list` asks for at once.
pub const CHANNELS_PER_PAGE: usize = 1000;
/// Bytes of one message, in either direction, and of one line of standard input.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Bytes of the JSON that names a channel on standard input.
pub const NAMED_BYTES_MAX: usize = 64 << 10;
/// Bytes of the head of an HTTP answer.
pub const HEAD_BYTES_MAX: usize = 64 << 10;
/// Header fields of an HTTP answer.
pub const HEAD_FIELDS_MAX: usize = 64;
/// Bytes of the body of an HTTP answer, chunk sizes included.
pub const BODY_BYTES_MAX: usize = 16 << 20;
/// Bytes of one line of an answer without an end: a message with every character escaped.
pub const TOLD_BYTES_MAX: usize = 6 * MESSAGE_BYTES_MAX + 1024;
/// How long nothing comes over an answer without an end until it counts as broken: three times what passes between signs of life.
pub const SILENCE_MAX: Duration = Duration::from_secs(75);
/// The longest wait before a reader that has lost its connection tries again, and the longest before the first try.
pub const AGAIN_WAIT_MAX: Duration = Duration::from_secs(10);
/// See [`AGAIN_WAIT_MAX`].
pub const FIRST_AGAIN_WAIT_MAX: Duration = Duration::from_millis(250);
/// How long a message is sent again while the node can take none, as when its cluster elects a leader, and how often.
pub const POST_AGAIN_TIMEOUT: Duration = Duration::from_secs(15);
/// See [`POST_AGAIN_TIMEOUT`].
pub const POST_AGAIN_INTERVAL: Duration = Duration::from_millis(250);
/// How long a handshake, the check of a token or the read of a history is retried while the node is unavailable.
pub const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Messages that wait while those before them are on their way in a request.
pub const MESSAGES_WAITING_MAX: usize = 1000;
/// Bytes of messages that go out in one request, beyond the first.
pub const BATCH_BYTES_MAX: usize = 64 << 10;
/// The longest that a node holds a question over HTTP.
pub const QUESTION_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Messages of a history that are asked for at once.
pub const MESSAGES_PER_PAGE: u64 = 1000;
/// Bytes on their way to standard output; beyond it the socket waits.
pub const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// Requests that `reply --pipe` keeps while the pipe answers an earlier one; beyond it the socket waits.
pub const REQUESTS_WAITING_MAX: usize = 1024;
