//! Turns the command line, the environment and the configuration file into one checked [`Config`].
//!
//! Nothing here reads a file, the environment or the machine. The host passes in text and [`HostFacts`], and reads the files that
//! settings name. Every limit of the node has a name and a unit here. No error or warning shows a token.

mod address;
mod authorize;
mod bridge;
mod commands;
mod draft;
mod effective;
mod error;
mod expansion;
mod file;
#[cfg(test)]
mod file_tests;
mod gateways;
pub(crate) mod help;
mod invalid;
mod jwt;
mod listener;
pub(crate) mod listing;
mod open_files;
mod parse;
mod proxy;
mod pusher_app;
mod redaction;
mod reference;
mod rules;
mod schedules;
mod secret;
mod secret_file;
mod sources;
mod table;
mod toml_json;
mod value;
mod values;
mod variable;

use std::path::PathBuf;

pub(crate) use address::is_host_name;
pub use address::{AddressBlock, NodeAddress, Origin, Origins};
pub(crate) use authorize::AuthorizeSecrets;
pub use bridge::{BridgeServer, BridgeSettings, BridgeSystem};
pub use commands::Subcommand;
pub(crate) use effective::describe;
pub use error::ConfigError;
pub(crate) use gateways::{DefaultNamespaces, Gateways, Tunnel};
pub use help::{FIRST_MESSAGE, VERSION, help_of};
pub use jwt::KeySource;
pub(crate) use jwt::{JWT_SECRET_BYTES_MIN, JwtSettings, NamespaceSource};
pub use listener::Listener;
pub(crate) use listener::{AxonSocket, Protocol};
pub use listing::settings;
pub use open_files::{OPEN_FILES_FOR_OVERFLOW, ReservedFiles, clients_max_by_open_files};
pub use parse::Command;
pub(crate) use parse::{Invocation, load, load_test_server, load_with_errors, parse};
pub use proxy::Proxy;
pub use pusher_app::PusherApp;
pub(crate) use rules::Rule;
pub use rules::Rules;
pub(crate) use schedules::ScheduleSource;
pub use secret::Secret;
pub(crate) use sources::Sources;
pub(crate) use values::{Config, NEEDS_CLUSTER_SECRET};

/// Bytes in a KiB.
const KIB: usize = 1024;
/// Bytes in a MiB.
const MIB: usize = 1024 * KIB;

/// The newest cluster protocol version. A node writes it once all members support it.
pub const PROTOCOL: u8 = 15;
/// The oldest version that a peer may have: that of the previous release.
pub const PROTOCOL_MIN: u8 = 14;
/// The most shards of a node.
pub(crate) const SHARDS_MAX: u16 = 1_024;

/// The facts about the machine on which defaults depend.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HostFacts {
    /// Threads that can run at once; the default of `WRS_SHARDS`.
    pub parallelism: usize,
    /// The limit on open files (`ulimit -n`) when the node starts to listen, or `None` for no limit.
    pub open_files_limit: Option<u64>,
}

impl Default for HostFacts {
    /// One core and the usual soft limit of 1,024 files.
    fn default() -> Self {
        HostFacts { parallelism: 1, open_files_limit: Some(1024) }
    }
}

/// The API token and what it guards.
#[derive(Clone, Debug)]
pub struct Auth {
    /// `WRS_AUTH_TOKEN`.
    pub token: Secret,
    /// `WRS_AUTH_RESOURCES`.
    pub rules: Rules,
}

/// The PEM files of a certificate chain and its key. The host reads them at startup and on SIGHUP.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsPaths {
    /// The certificate chain, leaf first.
    pub cert: PathBuf,
    /// The private key of the leaf.
    pub key: PathBuf,
}

/// How log lines look (`WRS_LOG_FORMAT`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object a line.
    Json,
}
