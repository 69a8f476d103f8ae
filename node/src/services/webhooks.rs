//! The public interface of the HTTP client: the thread that sends the shards' webhook and authorization requests.

pub use crate::services::http_client::WebhookSender;
