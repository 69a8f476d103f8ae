//! The REST API: routes, request parsers and responses.
//!
//! Nothing here has state. `routes` holds the table that maps a method and a path to a `Route`. Routing and access rules see only
//! the normalized path (see [`Target::path`](crate::codec::http::Target::path)), and the rules are checked against everything that
//! a request does (see `guarded`).

mod allow;
pub(crate) mod batch;
mod channel_object;
pub(crate) mod close;
mod content_encoding;
mod cors;
pub(crate) mod create;
mod cross_origin;
mod denied;
mod error_body;
pub(crate) mod feed;
mod foreign_page;
pub(crate) mod grpc;
mod guarded;
mod hook_options;
mod hooks;
pub(crate) mod inspection;
pub(crate) mod json_message;
pub(crate) mod jsonp;
pub(crate) mod message_key;
pub(crate) mod message_options;
mod meta;
pub(crate) mod operator;
pub(crate) mod options;
mod page;
mod post;
pub(crate) mod presence_state;
pub(crate) mod problem;
mod pusher;
pub(crate) mod queue;
mod read;
pub(crate) mod reason;
pub(crate) mod rechecks;
mod response;
pub(crate) mod revocations;
pub(crate) mod route;
pub(crate) mod route_options;
pub(crate) mod routes;
mod scoped_tokens;
pub(crate) mod sockjs;
mod stream_timing;
pub(crate) mod task_results;
mod warnings;

pub(crate) use allow::Allow;
pub(crate) use channel_object::{ChannelObject, channel_path};
pub(crate) use content_encoding::decode_body;
pub(crate) use cors::Cors;
pub(crate) use create::MILLIS_OR_CLIENTS_MAX;
pub(crate) use create::{Patch, patch_settings, post_settings, put_settings, query_settings};
pub(crate) use cross_origin::cors_for;
pub(crate) use cross_origin::{effective_method, is_let_in, is_preflight, options};
pub(crate) use error_body::ErrorBody;
pub(crate) use foreign_page::refuse_foreign_page;
pub(crate) use guarded::{is_guarded, is_request_guarded};
pub(crate) use hooks::{HookCall, HookView, Progress, WantedHook};
pub(crate) use meta::{check_name, requested_meta};
pub use post::{Posted, WorkerRequest};
pub(crate) use post::{PostedPublish, Receipts, check_reply};
pub(crate) use problem::RETRY_AFTER;
pub(crate) use problem::default_code;
pub use pusher::{PusherCall, PusherOperation};
pub(crate) use read::{Excerpt, accepts, wants_events};
pub(crate) use read::{GivenPosition, since_at};
pub use read::{ReadHistory, StreamOptions};
pub(crate) use response::{Field, Rendering, Response, begin_list, put_list_begin, put_list_end};
pub(crate) use scoped_tokens::CreateScopedToken;
pub(crate) use stream_timing::StreamTiming;
pub(crate) use warnings::{WARNING_HEADER, Warnings};
