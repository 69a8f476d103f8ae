//! The protocols in which a multiplexed connection can be served.

use crate::rest::extra_routes::Multiplexed;
use crate::rest::grpc::Method;
use crate::transport::Translation;
use crate::wire::encoding::Form;
use crate::wire::grpc::Variant;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Format {
    /// `GET /connect`.
    WebSocket,
    /// `GET /events`.
    Events,
    /// `GET /stream`.
    Ndjson,
    /// gRPC's `Subscribe`.
    Grpc(Variant),
    /// gRPC's `Join`.
    GrpcJoin,
    /// A port with `json://`.
    Tcp,
    SocketCluster,
}

impl Format {
    pub(super) fn of(route: Multiplexed, translation: Option<&Translation>) -> Self {
        match (route, translation) {
            (_, Some(Translation::Grpc(call))) if call.method == Method::Join => Format::GrpcJoin,
            (_, Some(Translation::Grpc(call))) => Format::Grpc(call.variant),
            (Multiplexed::WebSocket, _) => Format::WebSocket,
            (Multiplexed::Events, _) => Format::Events,
            (Multiplexed::Ndjson, _) => Format::Ndjson,
        }
    }

    pub(super) fn is_websocket(self) -> bool {
        matches!(self, Format::WebSocket | Format::SocketCluster)
    }

    /// Whether the client can publish.
    pub(super) fn is_duplex(self) -> bool {
        !matches!(self, Format::Events | Format::Ndjson | Format::Grpc(_))
    }

    /// Whether the broker writes the messages itself. For the other formats, the adapter encodes them.
    pub(super) fn is_direct(self) -> bool {
        self == Format::WebSocket
    }

    /// The resource of a single channel whose rules in `WRS_AUTH_RESOURCES` apply to a subscription.
    pub(super) fn resource(self) -> &'static str {
        match self {
            Format::WebSocket | Format::Tcp | Format::SocketCluster => "/connect",
            Format::Events => "/events",
            Format::Ndjson | Format::Grpc(_) | Format::GrpcJoin => "/stream",
        }
    }

    /// The encoding of heartbeats and of chunks.
    pub(super) fn form(self, in_chunks: bool) -> Form {
        match self {
            Format::WebSocket => Form::TAGGED,
            Format::SocketCluster => Form::Frames,
            Format::Events => Form::Events { json: false, in_chunks },
            Format::Ndjson => Form::Lines { in_chunks },
            Format::Tcp => Form::Lines { in_chunks: false },
            Format::Grpc(variant) => Form::grpc(variant, in_chunks),
            Format::GrpcJoin => Form::grpc(Variant::Native, false),
        }
    }

    pub(super) fn grpc_variant(self) -> Option<Variant> {
        self.form(false).grpc_variant()
    }
}
