//! The public modules that select internal items for hosts. Each also keeps its other released items, hidden.

pub mod access {
    //! Loads the keys and namespaces for users and JWTs.

    pub use crate::compat::config::{prepare, sign};
    pub use crate::users::{
        AUTHORIZE_BYTES_MAX, KEY_RELOAD_INTERVAL, KEY_REQUEST_INTERVAL, KEY_SET_BYTES_MAX, NAMESPACES_BYTES_MAX, Reload,
    };
}

pub mod action {
    //! What a shard asks its host to do.

    pub use crate::effect::{Actions, Effect, FileName, Over, Store};

    #[doc(hidden)]
    #[deprecated = "use `Effect`"]
    pub use crate::compat::action::Action;
}

pub mod config {
    //! The settings. Use the defaults, or parse flags and variables with [`Options::parse_os`].

    pub use crate::compat::commands::Command;
    pub use crate::compat::config::{Config, Options, Parsed};
    pub use crate::settings::{
        AddressBlock, Auth, BridgeServer, BridgeSettings, BridgeSystem, ConfigError, HostFacts, KeySource, Listener,
        LogFormat, NodeAddress, Origin, Origins, Proxy, PusherApp, Rules, Secret, Subcommand, TlsPaths,
    };

    #[doc(hidden)]
    #[deprecated = "this is internal"]
    pub use crate::settings::*;
    #[doc(hidden)]
    #[deprecated = "use `Subcommand`"]
    pub use crate::{compat::commands::ClientCommand, settings::Subcommand as ExtraCommand};
}

pub mod event {
    //! Log events.

    pub use crate::compat::event::Event;
    pub use crate::telemetry::event::{Level, LogEvent};

    #[doc(hidden)]
    #[deprecated = "this is internal"]
    pub use crate::telemetry::event::LimitLog;
}

pub mod id {
    //! The ids of sockets, dials and shards.

    pub use crate::base::id::{ConnId, DialId, ShardId};

    #[doc(hidden)]
    #[deprecated = "this is internal"]
    pub use crate::base::id::*;
    #[doc(hidden)]
    #[deprecated = "this is internal"]
    pub use crate::base::id::{FIRST_SHARD as GATE, NodeSession as Life};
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

    #[doc(hidden)]
    #[deprecated = "this is internal"]
    pub use crate::base::time::*;
}

pub mod wire {
    //! The output queue of a socket, with optional TLS.

    pub use crate::codec::{backlog, line};

    #[doc(hidden)]
    #[deprecated = "this is internal"]
    pub use crate::codec::*;
    #[doc(hidden)]
    #[deprecated = "this is internal"]
    pub use crate::compat::codecs::{compact, events, handshake, http};
    #[doc(hidden)]
    #[deprecated = "this is internal"]
    pub use crate::compat::peer_bytes as peer;
}
