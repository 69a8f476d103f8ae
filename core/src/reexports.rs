//! The public modules that select internal items for hosts.

pub mod access {
    //! Loads the keys and namespaces for users and JWTs.

    pub use crate::config::users::{prepare, sign};
    pub use crate::users::{
        AUTHORIZE_BYTES_MAX, KEY_RELOAD_INTERVAL, KEY_REQUEST_INTERVAL, KEY_SET_BYTES_MAX, NAMESPACES_BYTES_MAX, Reload,
    };
}

pub mod action {
    //! What a shard asks its host to do.

    pub use crate::effect::{Actions, Effect, FileName, Over, Store};
}

pub mod event {
    //! Log events.

    pub use crate::telemetry::event::{Level, LogEvent};
}

pub mod id {
    //! The ids of sockets, dials and shards.

    pub use crate::base::id::{ConnId, DialId, ShardId};
}

pub mod shared {
    //! A node's link to the *engine*: the Redis or Valkey servers that store shared channels and revocations (`WRS_ENGINE`).
    //!
    //! Shards send [`Request`]s through [`Host::engine`](crate::host::Host::engine). The host passes them to the node's one [`Link`],
    //! which decides where to connect, what to call and what to pass back to the shards. The host only supplies a client library.
    //! `wrs-node` does all this on a thread.

    pub use crate::redis::{Call, Check, Findings, Link, Push, Reply, Request, SessionId};
}

pub mod time {
    //! Monotonic time.

    pub use crate::base::time::Time;
}

pub mod wire {
    //! The output queue of a socket, with optional TLS.

    pub use crate::codec::{backlog, line};
}
