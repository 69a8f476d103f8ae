//! The client commands, with their names and descriptions. The crate `wrs-client` defines their arguments.

use crate::base::text::is_same_name;

/// A command other than `serve`. [`Subcommand::TABLE`] describes each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub enum Subcommand {
    Jwt,
    Connections,
    Close,
    Work,
    Dead,
    Tasks,
    Create,
    Update,
    List,
    Delete,
    Token,
    Connect,
    Sub,
    History,
    Hook,
    Pub,
    Req,
    Reply,
    Echo,
    Bench,
    Health,
    Cluster,
    Reset,
    Completions,
    Man,
    Backup,
    Restore,
    Init,
    Check,
    Settings,
    Recheck,
    TestServer,
    Schedules,
    Outbox,
    Erase,
}

impl Subcommand {
    /// Each command with its name and description, as `--help` lists them.
    pub const TABLE: &[(Subcommand, &'static str, &'static str)] = &[
        (Subcommand::Init, "init", "write a configuration file and its secrets"),
        (Subcommand::Check, "check", "validate the settings and print their values"),
        (Subcommand::Settings, "settings", "list every setting with its flag and variable"),
        (Subcommand::Jwt, "jwt", "sign a user's token for development"),
        (Subcommand::Outbox, "outbox", "print the SQL of the outbox table, or adopt the table"),
        (Subcommand::TestServer, "test-server", "start a temporary server for tests"),
        (Subcommand::Completions, "completions", "print shell completions for bash, zsh or fish"),
        (Subcommand::Man, "man", "print the manual page"),
        (Subcommand::Create, "create", "create a channel"),
        (Subcommand::Update, "update", "change the settings of a channel or namespace"),
        (Subcommand::List, "list", "list channels"),
        (Subcommand::Delete, "delete", "delete a channel"),
        (Subcommand::Reset, "reset", "delete all channels"),
        (Subcommand::Token, "token", "create, list or revoke scoped tokens"),
        (Subcommand::Hook, "hook", "manage a channel's webhooks"),
        (Subcommand::Pub, "pub", "publish messages to a channel"),
        (Subcommand::Sub, "sub", "subscribe to a channel and print its messages"),
        (Subcommand::Connect, "connect", "publish input lines and print received messages"),
        (Subcommand::History, "history", "print the messages in a channel's history"),
        (Subcommand::Close, "close", "end a channel's stream"),
        (Subcommand::Req, "req", "send requests and print the replies"),
        (Subcommand::Reply, "reply", "reply to requests"),
        (Subcommand::Work, "work", "run a command for each task of a work queue"),
        (Subcommand::Tasks, "tasks", "manage the tasks of a work queue, or pause it"),
        (Subcommand::Dead, "dead", "list, retry or discard a work queue's dead letters"),
        (Subcommand::Schedules, "schedules", "list, set or delete recurring tasks"),
        (Subcommand::Health, "health", "check whether a node is ready"),
        (Subcommand::Connections, "connections", "list connected clients"),
        (Subcommand::Recheck, "recheck", "ask the backend again for users' rights"),
        (Subcommand::Cluster, "cluster", "show or change cluster membership"),
        (Subcommand::Backup, "backup", "back up a running node, or check a backup"),
        (Subcommand::Restore, "restore", "create a data directory from a backup"),
        (Subcommand::Erase, "erase", "remove deleted data from the nodes' disks now"),
        (Subcommand::Echo, "echo", "measure round-trip time"),
        (Subcommand::Bench, "bench", "measure throughput and latency"),
    ];

    /// The heading in `--help`, if this command is the first of a group in [`Subcommand::TABLE`].
    pub(super) const fn heading(self) -> Option<&'static str> {
        match self {
            Subcommand::Init => Some("setup:"),
            Subcommand::Create => Some("channels:"),
            Subcommand::Pub => Some("messages:"),
            Subcommand::Work => Some("queues:"),
            Subcommand::Health => Some("servers:"),
            _ => None,
        }
    }

    /// The command with this name, ignoring case.
    pub(super) fn named(name: &str) -> Option<Self> {
        let is_named = |(command, known, _): &&(Self, &str, &str)| {
            is_same_name(known, name) || command.alias().is_some_and(|alias| is_same_name(alias, name))
        };
        Self::TABLE.iter().find(is_named).map(|(command, _, _)| *command)
    }

    /// A second name that runs the same command.
    pub const fn alias(self) -> Option<&'static str> {
        match self {
            Subcommand::Pub => Some("publish"),
            Subcommand::Sub => Some("subscribe"),
            _ => None,
        }
    }

    /// Whether it uses the settings. The others work even if the settings are invalid.
    pub const fn uses_settings(self) -> bool {
        !matches!(
            self,
            Subcommand::Completions
                | Subcommand::Man
                | Subcommand::Init
                | Subcommand::Settings
                | Subcommand::TestServer
        )
    }
}
