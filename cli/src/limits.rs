//! The timeouts and size limits of the client commands.

use std::time::Duration;

/// The timeout for connecting (DNS, TCP and TLS), for the WebSocket handshake, and for the closing handshake.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a request, up to the end of its response.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a webhook request. It is longer because the node verifies a new webhook's URL before it responds.
pub(crate) const HOOK_TIMEOUT: Duration = Duration::from_secs(40);
/// The timeout for an optional lookup before the actual request.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a membership change, to which the node responds only once it is complete. The node has its own timeouts too.
pub(crate) const CLUSTER_CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `pub` waits for a receiver to connect.
pub(crate) const AUDIENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often `pub` checks for a receiver during [`AUDIENCE_TIMEOUT`].
pub(crate) const AUDIENCE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long `pub` waits for an error after its last message, on a channel with requests.
pub(crate) const REFUSAL_WAIT: Duration = Duration::from_millis(500);
/// After standard input has ended, `connect` exits once no message has arrived for this long.
pub(crate) const QUIET_AFTER_INPUT: Duration = Duration::from_millis(500);
/// How often the idle timer checks whether a message is still being printed.
pub(crate) const PRINTING_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The page size for listing channels.
pub(crate) const CHANNELS_PER_PAGE: usize = 1000;
/// The maximum size of a message in either direction, and of a line of standard input.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The maximum size of the JSON that describes a channel on standard input.
pub(crate) const CHANNEL_JSON_BYTES_MAX: usize = 64 << 10;
/// The maximum size of an HTTP response head, or of the framing between two chunks.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// The maximum size of a buffered HTTP response body, after chunked decoding.
pub(crate) const BODY_BYTES_MAX: usize = 16 << 20;
/// The maximum length of a line in a streamed response. It fits the largest message with every character escaped.
pub(crate) const STREAM_LINE_BYTES_MAX: usize = 6 * MESSAGE_BYTES_MAX + 1024;
/// A streamed response counts as broken after this much silence, which is three heartbeat intervals.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(75);
/// The upper limit of the backoff between a subscriber's attempts to reconnect.
pub(crate) const RECONNECT_BACKOFF_MAX: Duration = Duration::from_secs(10);
/// The initial backoff, which doubles up to [`RECONNECT_BACKOFF_MAX`].
pub(crate) const RECONNECT_BACKOFF_INITIAL: Duration = Duration::from_millis(250);
/// How long a publish or a backup request is retried while the node is unavailable, for example during an election.
pub(crate) const POST_RETRY_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause between retries, such as those within [`POST_RETRY_TIMEOUT`].
pub(crate) const POST_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a handshake, the check of a token or the read of a history is retried while the node is unavailable.
pub(crate) const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of messages that are queued behind a publish request in flight, and the maximum in one request.
pub(crate) const MESSAGES_WAITING_MAX: usize = 1000;
/// A publish request takes no further messages once those after its first exceed this size.
pub(crate) const BATCH_BYTES_MAX: usize = 64 << 10;
/// The longest time for which a node lets an HTTP request wait for replies.
pub(crate) const REPLY_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The page size for reading a history.
pub(crate) const MESSAGES_PER_PAGE: u64 = 1000;
/// The size of the buffer for standard output. While it is full, the socket is not read.
pub(crate) const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// The maximum number of requests that `reply --pipe` queues while it waits for a reply. Beyond that, the socket is not read.
pub(crate) const REQUESTS_WAITING_MAX: usize = 1024;
