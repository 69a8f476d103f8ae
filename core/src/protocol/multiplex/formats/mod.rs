//! One file per protocol in which a multiplexed connection can be served.
//!
//! Each file defines a [`Format`]. The rest of the adapter uses only that interface.

mod grpc;
mod ndjson;
mod socketcluster;
mod sse;
mod tcp;
mod websocket;

use super::session::Format;
use crate::api::route::Multiplexed;
use crate::transport::Translation;

/// The format of a request to `/connect`, `/events` or `/stream`, which a gateway may have translated.
pub(super) fn select(route: Multiplexed, translation: Option<&Translation>) -> &'static Format {
    match (route, translation) {
        (_, Some(Translation::Grpc(call))) => grpc::select(call.method, call.variant),
        (Multiplexed::WebSocket, _) => &websocket::FORMAT,
        (Multiplexed::Events, _) => &sse::FORMAT,
        (Multiplexed::Ndjson, _) => &ndjson::FORMAT,
    }
}

#[cfg(test)]
mod frame_tests;
#[cfg(test)]
mod tests;
