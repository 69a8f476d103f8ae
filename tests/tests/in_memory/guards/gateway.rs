//! The gateways' columns of the table. A gateway behaves like the native transport that it stands for, unless [`cell`] says how
//! it differs.

use super::Cell::{self, *};
use super::Guard::{self, *};
use super::Sign::*;
use super::transport::Transport;
use Gateway::*;

enumerate! {
    /// A way to publish or receive that is off by default. Tunnels and the bridge have no clients of a channel, and are in
    /// [`super::tunnels`] and [`super::bridge`].
    Gateway {
        Http2Sse,
        Http2Post,
        GrpcPublish,
        GrpcAsk,
        GrpcSubscribe,
        GrpcJoin,
        /// `Subscribe` over HTTP/1.1.
        GrpcWeb,
        /// A `json://` listener.
        Json,
        AxonPub,
        AxonSub,
        SockJsSocket,
        SockJsStreaming,
        SockJsPolling,
        Jsonp,
        SocketCluster,
    }
}

/// A gRPC status other than `OK` counts as this code plus its number.
pub(crate) const GRPC_STATUS: u16 = 600;

/// A native transport, or a gateway and the transport that it stands for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Via {
    pub transport: Transport,
    pub gateway: Option<Gateway>,
}

impl From<Transport> for Via {
    fn from(transport: Transport) -> Via {
        Via { transport, gateway: None }
    }
}

impl From<Gateway> for Via {
    fn from(gateway: Gateway) -> Via {
        let transport = match gateway {
            Http2Sse => Transport::Sse,
            Http2Post | GrpcPublish => Transport::Post,
            GrpcAsk => Transport::Request,
            GrpcSubscribe | GrpcWeb => Transport::ManyStream,
            GrpcJoin | Json | SocketCluster => Transport::Connect,
            AxonPub | AxonSub => Transport::Lines,
            SockJsSocket | SockJsStreaming | SockJsPolling => Transport::WebSocket,
            Jsonp => Transport::HistoryPoll,
        };
        Via { transport, gateway: Some(gateway) }
    }
}

impl Via {
    pub(crate) fn receives(self) -> bool {
        self.transport.receives() && self.gateway != Some(AxonPub)
    }

    pub(crate) fn publishes(self) -> bool {
        self.transport.publishes() && self.gateway != Some(AxonSub)
    }

    /// Whether its clients connect to a port of `WRS_LISTEN`.
    pub(crate) fn is_listener(self) -> bool {
        self.transport == Transport::Lines || self.gateway == Some(Json)
    }

    /// What the client gets in place of a native HTTP status or close code.
    pub(crate) fn translate(self, code: u16) -> u16 {
        match (self.gateway, code) {
            (Some(gateway), _) if gateway.is_grpc() => GRPC_STATUS + grpc_status(code),
            (Some(SockJsSocket | SockJsStreaming | SockJsPolling), 429 | 503) => 1013,
            (Some(SockJsSocket | SockJsStreaming | SockJsPolling), 400..500) => 4000 + code,
            _ => code,
        }
    }
}

/// The table in examples/protocols/README.md.
fn grpc_status(code: u16) -> u16 {
    match code {
        504 => 4,
        404 | 4404 => 5,
        403 | 4403 => 7,
        413 | 429 | 1009 | 1013 => 8,
        409 => 9,
        503 | 1001 | 1012 => 14,
        401 | 4401 => 16,
        _ => panic!("{code} has no gRPC status here"),
    }
}

impl Gateway {
    pub(crate) fn is_grpc(self) -> bool {
        matches!(self, GrpcPublish | GrpcAsk | GrpcSubscribe | GrpcJoin | GrpcWeb)
    }

    pub(crate) fn is_http2(self) -> bool {
        matches!(self, Http2Sse | Http2Post | GrpcPublish | GrpcAsk | GrpcSubscribe | GrpcJoin)
    }

    /// The setting that enables it, apart from `WRS_LISTEN`.
    pub(crate) fn setting(self) -> Option<&'static str> {
        match self {
            Http2Sse | Http2Post => Some("WRS_HTTP2=true"),
            GrpcPublish | GrpcAsk | GrpcSubscribe | GrpcJoin | GrpcWeb => Some("WRS_GRPC=true"),
            SockJsSocket | SockJsStreaming | SockJsPolling => Some("WRS_SOCKJS=true"),
            Jsonp => Some("WRS_JSONP=true"),
            SocketCluster => Some("WRS_SOCKETCLUSTER=room,rpc"),
            Json | AxonPub | AxonSub => None,
        }
    }
}

/// Returns `None` if the cell is that of the native transport, with its code translated.
pub(crate) fn cell(guard: Guard, gateway: Gateway) -> Option<Cell> {
    Some(match (guard, gateway) {
        (AllowedOrigins | CorsOrigins, Jsonp) => {
            NotApplicable("the node does not start with JSONP and a list of origins")
        }
        (AllowedOrigins | CorsOrigins, Json) => {
            NotApplicable("a listener closes a connection that starts like a browser's")
        }
        (SourceAddress, Json) => Enforced(Disconnected),
        (MayReceive | MayPublish | Feed, AxonPub | AxonSub) => {
            NotApplicable("the port's socket type has one direction")
        }
        (MessageRate | MessageSize | ClientMemory, AxonSub) => NotApplicable("the socket cannot publish"),
        (SendBuffer | NodeUnsent, AxonPub) => NotApplicable("the socket cannot subscribe"),
        (NodeUnsent, SockJsPolling) => NotApplicable("a session's queue counts towards WRS_CLIENT_MEMORY"),
        (ChannelClients, AxonPub) => NotApplicable("a client that only publishes does not count"),
        (OpenFiles | ArrivalDuringDrain, Json) | (SendBuffer | NodeUnsent, Json | GrpcJoin) => Enforced(Disconnected),
        (ClientMemory, Json) => Enforced(Error(r#""event":"close","code":1013"#)),
        (NodeUnsent, SockJsStreaming) => Enforced(Disconnected),
        (MayReceive, GrpcJoin) => Enforced(Silent),
        (MessageSize, GrpcJoin | SocketCluster) => Enforced(Error("too-large")),
        // These refuse the request itself, and not the WebSocket that it emulates.
        (AllowedOrigins, SockJsSocket | SockJsStreaming | SockJsPolling) => Enforced(Error("HTTP/1.1 403")),
        (CorsOrigins, SockJsStreaming | SockJsPolling) => Enforced(Error("HTTP/1.1 403")),
        (ClientMemory, SockJsStreaming | SockJsPolling) => Enforced(Error("HTTP/1.1 503")),
        (MessageSize, SockJsStreaming | SockJsPolling) => Enforced(Error("HTTP/1.1 413")),
        (OpenFiles | ArrivalDuringDrain, SockJsSocket | SockJsStreaming | SockJsPolling) => {
            Enforced(Error("HTTP/1.1 503"))
        }
        (Token | MistakenRights, SocketCluster) => Enforced(Error("token-invalid")),
        (MayReceive | BackendRights, SocketCluster) => Enforced(Error("may-not-receive")),
        (ChannelClients, SocketCluster) => Enforced(Error("too-many-clients")),
        (ChannelDeletion | Revocation | Expiry | Recheck, SocketCluster) => Enforced(Error("#kickOut")),
        _ => return None,
    })
}
