//! Every guard against every transport.
//!
//! [`cell`] is the table. It has no wildcard arm, so a new [`Transport`] or [`Guard`] does not compile until each of its cells
//! says what a rejected client sees, or why the guard does not apply. A new route fails a test in [`transport`] until it is
//! classified. Each check in [`checks`] also shows that a client who satisfies the guard gets through.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

/// Defines an enum with a constant `ALL` that cannot miss a variant.
macro_rules! enumerate {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum $name { $($(#[$variant_doc])* $variant,)* }

        impl $name {
            pub(crate) const ALL: &[$name] = &[$($name::$variant,)*];
        }
    };
}

mod checks;
mod gateway;
mod gateway_clients;
mod lines;
mod operator;
mod regressions;
mod remote;
mod remote_links;
mod transport;
mod tunnels;
mod wildcards;
mod world;

use Cell::*;
use Guard::*;
use Sign::*;
use gateway::{Gateway, Via};
use transport::Transport::{self, *};

enumerate! {
    /// Something that keeps a client from publishing or receiving.
    Guard {
        /// `WRS_AUTH_RESOURCES`.
        ApiToken,
        /// The channel token, or the key of a Pusher app.
        Token,
        /// A JWT has an empty `wrs`, or its rights under another letter case, such as `wrs.Receive`.
        MistakenRights,
        MayReceive,
        MayPublish,
        /// The channel is a feed, which only the relay writes.
        Feed,
        Revocation,
        Expiry,
        /// `authorize` in a namespace.
        BackendRights,
        /// `POST /rechecks`.
        Recheck,
        /// `WRS_ALLOWED_ORIGINS`.
        AllowedOrigins,
        /// `WRS_CORS_ORIGINS`.
        CorsOrigins,
        /// `from` in `WRS_LISTEN`.
        SourceAddress,
        /// `WRS_MAX_CLIENTS`.
        NodeClients,
        /// `clientLimit`.
        ChannelClients,
        /// `WRS_MAX_CLIENTS_PER_ADDRESS`.
        AddressClients,
        /// `ulimit -n`.
        OpenFiles,
        /// `WRS_MAX_MESSAGE_RATE`.
        MessageRate,
        /// `WRS_MAX_MESSAGE_SIZE`.
        MessageSize,
        /// The defaults of `maxMessageSize` and `maxMessageRate`.
        UserQuotas,
        /// `WRS_SEND_BUFFER`.
        SendBuffer,
        /// `WRS_MAX_UNSENT`.
        NodeUnsent,
        /// `WRS_CLIENT_MEMORY`, against messages that are never completed.
        ClientMemory,
        ChannelDeletion,
        /// The node starts to shut down while the client is connected or its request waits.
        Drain,
        /// The client's first request arrives while the node shuts down.
        ArrivalDuringDrain,
    }
}

/// How a client notices a guard.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sign {
    /// An HTTP status, a close code, or an error code of Pusher's protocol.
    Code(u16),
    /// An error message that contains this text.
    Error(&'static str),
    /// The response has no `Access-Control-Allow-Origin`, so the browser hides it from the page.
    Hidden,
    /// The node ends the connection.
    Disconnected,
    /// No error: the messages are withheld or delayed.
    Silent,
}

enum Cell {
    Enforced(Sign),
    NotApplicable(&'static str),
}

fn cell(guard: Guard, transport: Transport) -> Cell {
    const RECEIVES_ONLY: Cell = NotApplicable("the transport cannot publish");
    const PUBLISHES_ONLY: Cell = NotApplicable("the transport cannot subscribe");
    const NO_CLIENT: Cell = NotApplicable("the request holds no subscription and is not a client; OpenFiles limits it");
    const NO_TOKENS: Cell = NotApplicable("Pusher has no scoped tokens; a backend terminates a user's connections");
    const NO_CATALOGUE: Cell = NotApplicable("Pusher channels are not created, configured or deleted");
    const NO_JWT: Cell = NotApplicable("a Pusher app's backend signs each subscription, and no JWT is involved");
    const REST: Cell = NotApplicable("it is a REST request, which CorsOrigins covers");
    const LISTENER: Cell = NotApplicable("a listener has no tokens; SourceAddress decides who may connect");
    const NO_BROWSERS: Cell = NotApplicable("a listener closes every connection that starts like a browser's");
    const HAS_TOKENS: Cell = NotApplicable("clients of the API port are authorized by token or key");
    /// EventSource gives up on any status but 200, so it gets a stream that closes at once.
    const RECONNECT: Cell = Enforced(Code(1001));
    let code = |code| Enforced(Code(code));
    match guard {
        ApiToken => match transport {
            WebSocket | Connect | Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll | Post | Batch
            | Request => code(401),
            PusherSocket | PusherStreaming | PusherPolling | PusherBackend => {
                NotApplicable("Pusher's libraries cannot send the API token; apps have their own keys")
            }
            Lines => LISTENER,
            Worker | Lease => code(401),
        },
        Token => match transport {
            WebSocket | Connect | Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll | Post | Batch
            | Request | PusherBackend => code(401),
            PusherSocket => code(4001),
            PusherStreaming | PusherPolling => code(404),
            Lines => LISTENER,
            Worker | Lease => code(401),
        },
        MistakenRights => match transport {
            WebSocket | Connect | Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll | Post | Batch
            | Request | Worker | Lease => code(401),
            PusherSocket | PusherStreaming | PusherPolling | PusherBackend => NO_JWT,
            Lines => LISTENER,
        },
        MayReceive => match transport {
            WebSocket => Enforced(Silent),
            Connect => code(403),
            Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll => code(403),
            PusherSocket | PusherStreaming | PusherPolling => Enforced(Error("AuthError")),
            Post | Batch | Request | PusherBackend => PUBLISHES_ONLY,
            Lines => Enforced(Silent),
            Worker => Enforced(Silent),
            Lease => code(403),
        },
        MayPublish => match transport {
            WebSocket | Connect => Enforced(Error("may-not-send")),
            Post | Batch | Request => code(403),
            PusherSocket | PusherStreaming | PusherPolling => code(4301),
            PusherBackend => code(401),
            Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll => RECEIVES_ONLY,
            Lines => Enforced(Error("may-not-send")),
            Worker | Lease => RECEIVES_ONLY,
        },
        Feed => match transport {
            WebSocket | Connect | Lines => Enforced(Error("is a feed")),
            Post | Batch => code(409),
            Request => NotApplicable("a feed takes no requests, because it is a history or a work queue"),
            PusherSocket | PusherStreaming | PusherPolling | PusherBackend => NO_CATALOGUE,
            Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll | Worker | Lease => RECEIVES_ONLY,
        },
        Revocation | Expiry => match transport {
            WebSocket | Connect | Sse | ManySse | Stream | ManyStream => code(4401),
            HistoryPoll | QueuePoll | Post | Batch | Request => code(401),
            PusherSocket | PusherStreaming | PusherPolling | PusherBackend => NO_TOKENS,
            Lines => LISTENER,
            Worker => code(4401),
            Lease => code(401),
        },
        BackendRights => match transport {
            WebSocket | Connect | Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll | Post | Batch
            | Request | Worker | Lease => code(403),
            PusherSocket | PusherStreaming | PusherPolling | PusherBackend => NO_JWT,
            Lines => LISTENER,
        },
        Recheck => match transport {
            WebSocket | Connect | Sse | ManySse | Stream | ManyStream | Worker => code(4403),
            HistoryPoll | QueuePoll | Post | Batch | Request | Lease => code(403),
            PusherSocket | PusherStreaming | PusherPolling | PusherBackend => NO_JWT,
            Lines => LISTENER,
        },
        AllowedOrigins => match transport {
            WebSocket | Connect | Sse | ManySse | Stream | ManyStream | QueuePoll | PusherSocket | PusherStreaming
            | PusherPolling => code(403),
            HistoryPoll | Post | Batch | Request | PusherBackend => REST,
            Lines => NO_BROWSERS,
            Worker | Lease => code(403),
        },
        CorsOrigins => match transport {
            Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll => Enforced(Hidden),
            Post | Batch | Request | PusherStreaming | PusherPolling | PusherBackend => code(403),
            WebSocket | Connect | Worker | PusherSocket => {
                NotApplicable("browsers do not apply CORS to WebSockets; AllowedOrigins does")
            }
            Lines => NO_BROWSERS,
            Lease => code(403),
        },
        SourceAddress => match transport {
            Lines => Enforced(Disconnected),
            WebSocket | Connect | Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll | Post | Batch
            | Request => HAS_TOKENS,
            PusherSocket | PusherStreaming | PusherPolling | PusherBackend => HAS_TOKENS,
            Worker | Lease => HAS_TOKENS,
        },
        NodeClients => match transport {
            WebSocket | Connect | Stream | ManyStream | QueuePoll | PusherSocket | PusherStreaming | PusherPolling => {
                code(503)
            }
            Sse | ManySse => RECONNECT,
            HistoryPoll | Post | Batch | Request | PusherBackend => NO_CLIENT,
            Lines => Enforced(Disconnected),
            Worker => code(503),
            Lease => NO_CLIENT,
        },
        ChannelClients => match transport {
            WebSocket | Connect | Stream | ManyStream | QueuePoll => code(429),
            Sse | ManySse => RECONNECT,
            HistoryPoll | Post | Batch | Request => NO_CLIENT,
            PusherSocket | PusherStreaming | PusherPolling | PusherBackend => NO_CATALOGUE,
            Lines => Enforced(Disconnected),
            Worker => code(429),
            Lease => NO_CLIENT,
        },
        AddressClients => match transport {
            WebSocket | Connect | Stream | ManyStream | QueuePoll | PusherSocket | PusherStreaming | PusherPolling => {
                code(429)
            }
            Sse | ManySse => RECONNECT,
            HistoryPoll | Post | Batch | Request | PusherBackend => NO_CLIENT,
            Lines => Enforced(Disconnected),
            Worker => code(429),
            Lease => NO_CLIENT,
        },
        OpenFiles => match transport {
            WebSocket | Connect | Stream | ManyStream | HistoryPoll | QueuePoll | Post | Batch | Request => code(503),
            PusherSocket | PusherStreaming | PusherPolling | PusherBackend => code(503),
            Sse | ManySse => RECONNECT,
            Lines => Enforced(Disconnected),
            Worker | Lease => code(503),
        },
        MessageRate => match transport {
            WebSocket | Connect | Post | Batch | Request | PusherSocket | PusherStreaming | PusherPolling => {
                Enforced(Silent)
            }
            PusherBackend => NotApplicable("a backend holds the app's secret and publishes for all of its users"),
            Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll => RECEIVES_ONLY,
            Lines => Enforced(Silent),
            Worker | Lease => RECEIVES_ONLY,
        },
        UserQuotas => match transport {
            WebSocket | Connect | Post | Batch | Request => Enforced(Error("maxMessageSize")),
            Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll | Worker | Lease => RECEIVES_ONLY,
            PusherSocket | PusherStreaming | PusherPolling | PusherBackend => NO_JWT,
            Lines => LISTENER,
        },
        MessageSize => match transport {
            WebSocket | PusherSocket => code(1009),
            Connect => code(413),
            Post | Batch | Request | PusherStreaming | PusherPolling | PusherBackend => code(413),
            Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll => RECEIVES_ONLY,
            Lines => Enforced(Disconnected),
            Worker | Lease => RECEIVES_ONLY,
        },
        SendBuffer => match transport {
            WebSocket | Connect | PusherSocket | PusherPolling => code(1013),
            Sse | ManySse | Stream | ManyStream | PusherStreaming => Enforced(Disconnected),
            HistoryPoll | QueuePoll => NotApplicable("nothing is queued for a client between two polls"),
            Post | Batch | Request | PusherBackend => PUBLISHES_ONLY,
            Lines => Enforced(Disconnected),
            Worker => NotApplicable("a worker without room gets no tasks, which apps::queues tests"),
            Lease => NotApplicable("nothing is queued for a client between two requests"),
        },
        NodeUnsent => match transport {
            PusherPolling => NotApplicable("a session's queue counts towards WRS_CLIENT_MEMORY"),
            WebSocket | Connect | Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll | Post | Batch
            | Request | PusherSocket | PusherStreaming | PusherBackend | Lines | Worker | Lease => {
                cell(SendBuffer, transport)
            }
        },
        ClientMemory => match transport {
            WebSocket | Connect | PusherSocket => code(1013),
            Post | Batch | Request | PusherStreaming | PusherPolling | PusherBackend => code(503),
            Sse | ManySse | Stream | ManyStream | HistoryPoll | QueuePoll => RECEIVES_ONLY,
            Lines => Enforced(Disconnected),
            Worker | Lease => RECEIVES_ONLY,
        },
        ChannelDeletion => match transport {
            WebSocket | Connect | Sse | ManySse | Stream | ManyStream => code(4404),
            HistoryPoll | QueuePoll | Post | Batch | Request => code(404),
            PusherSocket | PusherStreaming | PusherPolling | PusherBackend => NO_CATALOGUE,
            Lines => Enforced(Disconnected),
            Worker => code(4404),
            Lease => code(404),
        },
        Drain => match transport {
            WebSocket | Connect | Sse | ManySse | Stream | ManyStream | PusherSocket => code(1001),
            HistoryPoll | QueuePoll | PusherStreaming | PusherPolling | PusherBackend => Enforced(Disconnected),
            // A delayed message has not been published. A request has been, and its outcome is unknown.
            Post | Batch => code(503),
            Request => code(504),
            Lines => Enforced(Disconnected),
            Worker => code(1001),
            Lease => Enforced(Disconnected),
        },
        ArrivalDuringDrain => match transport {
            WebSocket | Connect | Stream | ManyStream | QueuePoll | PusherSocket | PusherStreaming | PusherPolling => {
                code(503)
            }
            Sse | ManySse => RECONNECT,
            // These are answered without waiting. The only worker has been disconnected.
            HistoryPoll | Post | Batch | PusherBackend => Enforced(Disconnected),
            Request => code(503),
            Lines => Enforced(Disconnected),
            Worker | Lease => code(503),
        },
    }
}

#[allow(clippy::print_stdout, reason = "`--nocapture` shows the table")]
fn check_columns(columns: &[impl Into<Via> + Copy + std::fmt::Debug]) {
    let mut failed = Vec::new();
    for &guard in Guard::ALL {
        for &column in columns {
            let via: Via = column.into();
            match via.gateway.and_then(|kind| gateway::cell(guard, kind)).unwrap_or(cell(guard, via.transport)) {
                NotApplicable(why) => println!("{guard:?} on {column:?}: not applicable: {why}"),
                Enforced(sign) => {
                    println!("{guard:?} on {column:?}: {sign:?}");
                    if std::panic::catch_unwind(|| checks::check(guard, via, sign)).is_err() {
                        failed.push((guard, column));
                    }
                }
            }
        }
    }
    assert!(failed.is_empty(), "these cells failed: {failed:?}");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn every_guard_holds_on_every_transport() {
    check_columns(Transport::ALL);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn every_guard_holds_on_every_gateway() {
    check_columns(Gateway::ALL);
}
