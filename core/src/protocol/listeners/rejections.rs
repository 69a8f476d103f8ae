//! Counts and logs rejected connections. The protocol cannot give the client a reason, so the log is the only place that does.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use http::StatusCode;

use crate::base::id::ConnId;
use crate::base::throttle::Throttle;
use crate::broker::bus::interface::Rejection;
use crate::model::storage::StorageError;
use crate::protocol::io::Io;
use crate::settings::Listener;
use crate::telemetry::event::Event;
use crate::telemetry::refusals::Subject;

/// Why a connection was rejected.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reason {
    Address,
    OpenFiles,
    TlsTimeout,
    WrongProtocol,
    NotCreated,
    WorkQueue,
    WrongPattern,
    Broker(Rejection),
}

impl Reason {
    /// The reason in the list of refusals.
    fn code(self) -> &'static str {
        match self {
            Reason::Address => "address-not-allowed",
            Reason::OpenFiles => "open-file-limit",
            Reason::TlsTimeout => "tls-error",
            Reason::WrongProtocol => "protocol-error",
            Reason::WorkQueue => "work-queue",
            Reason::WrongPattern => "conflict",
            Reason::Broker(Rejection::NoChannel) => "no-channel",
            Reason::Broker(Rejection::NodeFull | Rejection::ChannelFull | Rejection::AddressFull) => "client-limit",
            Reason::NotCreated | Reason::Broker(_) => "unavailable",
        }
    }

    /// The text for the log, and the status under which `wrs_clients_refused_total` counts it.
    fn describe(self) -> (&'static str, StatusCode) {
        match self {
            Reason::Address => ("the address is not listed in from", StatusCode::FORBIDDEN),
            Reason::OpenFiles => ("too many open files", StatusCode::SERVICE_UNAVAILABLE),
            Reason::TlsTimeout => ("the TLS handshake timed out", StatusCode::BAD_REQUEST),
            Reason::WrongProtocol => ("the client sent HTTP or TLS instead of lines", StatusCode::BAD_REQUEST),
            Reason::WorkQueue => {
                ("the channel is a work queue, and the listener may only receive", StatusCode::CONFLICT)
            }
            Reason::WrongPattern => ("the channel's pattern does not fit the type of socket", StatusCode::CONFLICT),
            Reason::NotCreated => {
                ("a channel limit is reached, or the cluster cannot create channels", StatusCode::SERVICE_UNAVAILABLE)
            }
            Reason::Broker(Rejection::NoChannel) => ("the channel does not exist", StatusCode::NOT_FOUND),
            Reason::Broker(Rejection::NodeFull) => ("WRS_MAX_CLIENTS is reached", StatusCode::SERVICE_UNAVAILABLE),
            Reason::Broker(Rejection::ChannelFull) => ("clientLimit is reached", StatusCode::TOO_MANY_REQUESTS),
            Reason::Broker(Rejection::PresenceFull) => ("the presence list is full", StatusCode::TOO_MANY_REQUESTS),
            Reason::Broker(Rejection::MemoryExhausted) => {
                ("WRS_CLIENT_MEMORY is reached", StatusCode::SERVICE_UNAVAILABLE)
            }
            Reason::Broker(Rejection::EntranceFull) => {
                ("too many new subscriptions are waiting", StatusCode::SERVICE_UNAVAILABLE)
            }
            Reason::Broker(Rejection::Engine(StorageError::RelayOverloaded)) => {
                ("the relay is overloaded", StatusCode::SERVICE_UNAVAILABLE)
            }
            Reason::Broker(Rejection::Engine(_)) => ("the engine is unavailable", StatusCode::SERVICE_UNAVAILABLE),
            Reason::Broker(Rejection::AddressFull) => {
                ("WRS_MAX_CLIENTS_PER_ADDRESS is reached", StatusCode::TOO_MANY_REQUESTS)
            }
            Reason::Broker(
                Rejection::Unavailable
                | Rejection::TokenEnded
                | Rejection::JwtExpired
                | Rejection::JwtRevoked
                | Rejection::UserBanned,
            ) => ("the node or the channel is unavailable", StatusCode::SERVICE_UNAVAILABLE),
        }
    }
}

/// Logs each reason at most once in ten seconds for each listener.
#[derive(Default, Debug)]
pub(super) struct Rejections {
    recent: BTreeMap<(SocketAddr, &'static str), Throttle>,
}

impl Rejections {
    pub(super) fn record(&mut self, io: &mut Io, conn: ConnId, listener: &Listener, reason: Reason) {
        let Some(from) = io.transport.peer_address(conn) else { return };
        let (code, (reason, status)) = (reason.code(), reason.describe());
        io.record_status(
            Subject {
                channel: listener.channel.as_ref().map(|channel| channel.label(io.cx.config.id_length)),
                ..Subject::at(from)
            },
            code,
            status,
            reason,
        );
        io.count_refusal(conn, status);
        if let Some(times) = self.recent.entry((listener.address(), reason)).or_default().record(io.cx.now) {
            let (listener, from) = (listener.address().to_string(), from.to_string());
            io.cx.out.log(Event::ListenerRejected { listener, reason, from, times });
        }
    }
}
