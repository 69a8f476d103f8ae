//! Reads the server's usual flags and `WRS_` variables.

use std::env::{args_os, vars_os};
use std::net::SocketAddr;

use wrs_core::config::{Command, Config, HostFacts, Options};

/// The configuration of a node with one shard.
pub struct Settings {
    pub(super) config: Config,
    pub(super) options: Options,
}

impl Settings {
    /// Parses the command line and the environment, and rejects features that this host does not implement.
    pub fn from_process() -> Result<Self, String> {
        let (parsed, options) = Options::parse_os(args_os().skip(1), vars_os(), &HostFacts::default())
            .map_err(|error| error.to_string())?;
        let config = parsed.config;
        let unsupported = [
            (!matches!(parsed.command, Command::Serve), "commands"),
            (config.shards > 1, "more than one shard"),
            (config.tls.is_some(), "TLS"),
            (config.data_dir.is_some(), "a data directory"),
            (!config.seeds.is_empty(), "clustering"),
            (config.hooks || config.pusher_hook.is_some(), "webhooks"),
            (config.readme_path.is_some(), "WRS_README_PATH"),
        ];
        if let Some((_, feature)) = unsupported.iter().find(|(is_used, _)| *is_used) {
            return Err(format!("this example does not support {feature}"));
        }
        for warning in parsed.warnings.iter().chain(&wrs_core::boot::check_rules(&config)?) {
            eprintln!("warning: {warning}");
        }
        Ok(Settings { config, options })
    }

    /// The address to listen on.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.config.bind, self.config.api_port)
    }
}
