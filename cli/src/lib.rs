//! The client commands of the wrs binaries. They talk to a node over HTTP and WebSocket, and are designed for use in pipelines.
//!
//! ```text
//! channel=$(wrs create pub-sub)           ID TOKEN
//! wrs sub $channel &                      prints each message on a line of its own
//! tail -f access.log | wrs pub $channel   publishes its arguments, or each line of standard input
//! wrs create pub-sub | wrs connect -      a dash: the channel is the first line of standard input
//! wrs sub $channel --since all            prints the history, then new messages, and resumes after a reconnect
//! ```
//!
//! The module `commands` lists all commands. `wrs COMMAND --help` and `wrs help COMMAND` describe each one.
//!
//! **Channels.** Commands accept the output of `create`, as one argument or two. They also accept the response to
//! `POST /channels`, the channel's URL, or a file that contains any of these (`@FILE`).
//!
//! **Nodes.** By default, a command connects to the node that the same configuration would start (`WRS_API_PORT`, `WRS_BIND`,
//! `WRS_SSL`, or their flags before the command), so `wrs health` needs no arguments in a container.
//! `--url http(s)://HOST[:PORT]` or a channel's URL selects another node. The API token comes from `--auth` or `WRS_AUTH_TOKEN`.
//! The latter is never sent to another node that only a channel's URL names.
//!
//! **Certificates.** A certificate is verified against the system's roots, or against `--ca FILE`, which may contain a
//! self-signed certificate. `--insecure` disables verification. The default node's certificate is not verified, because it names
//! the public domain and the connection stays on this machine. A system without roots uses Mozilla's, which are built in.
//!
//! **Transports.** Commands normally use a WebSocket. If WebSockets are blocked, `sub`, `pub` and `req` fall back to plain HTTP.
//! A history is always read over HTTP. `pub` sends the jobs of a `push-pull` channel on `/connect`, which confirms each.
//!
//! **Exit codes.** 0 means success, or that the reader of standard output closed the pipe. 1 means that the node refused the
//! request, was unreachable or closed the connection, and standard error has the reason and any close code. 2 means an invalid
//! command line, and 130 an interrupted command. Ctrl-C is a normal way to end `connect`, `sub`, `reply`, `echo` and `bench`, so
//! they exit with 0.
//!
//! Error messages never show a token. Network operations have timeouts, but waiting for messages or standard input does not.
//! Input buffers have size limits.

mod advice;
mod arguments;
mod audience;
mod backup;
mod base_url;
mod bench;
mod channel;
mod channel_argument;
mod close;
mod commands;
mod completions;
mod connect;
mod connections;
mod create;
mod credentials;
mod dead;
mod delete;
mod echo;
mod erase;
mod failure;
mod file;
mod follow;
mod grammar;
mod happy_eyeballs;
mod help;
mod history;
mod hook;
mod http;
mod incoming;
mod init;
mod interrupt;
mod invisible;
mod jwt;
mod leases;
mod limits;
mod list;
mod manual;
mod node;
mod operate;
mod outbox;
mod outgoing;
mod pipeline;
mod post;
mod process_group;
mod program;
mod publish;
mod recheck;
mod reply;
mod request;
mod response;
mod restore;
mod roots;
mod rpc;
mod schedules;
mod settings;
mod socket;
mod stderr;
mod stdio;
mod stream;
mod subscribe;
mod tasks;
mod test_server;
mod token;
mod trust;
mod update;
mod work;

use std::process::ExitCode;

use wrs_core::config::{Config, Options, Subcommand};
use wrs_core::unstable::settings::config_file;

use crate::arguments::Read;
use crate::commands::{grammar, table};
use crate::failure::Failure;
use crate::interrupt::Interrupt;
use crate::node::Node;
use crate::stdio::Output;

#[doc(hidden)]
pub use crate::advice::usage_message;
#[doc(hidden)]
pub use crate::commands::help_texts;
#[doc(hidden)]
pub use crate::happy_eyeballs::first_connected;
#[doc(hidden)]
pub use crate::http::call_awaiting_response;
#[doc(hidden)]
pub use crate::outbox::{OutboxCommand, run_outbox};
pub use crate::program::{command_line, name_program, program};
#[doc(hidden)]
pub use crate::restore::{RestoreRequest, run_restore};
#[doc(hidden)]
pub use crate::roots::{trust_warnings, trusted_roots};
pub use crate::stream::Stream;
#[doc(hidden)]
pub use crate::test_server::TestServerRequest;
#[doc(hidden)]
pub use crate::trust::{NameCheck, client_config};

/// Runs a command to its end. `arguments` are those after its name. `config` selects the node unless they do.
///
/// It blocks, so call it on a thread that runs nothing else.
pub fn run_subcommand(command: Subcommand, arguments: &[String], config: &Config, options: &Options) -> ExitCode {
    match smol::block_on(dispatch(command, arguments, config, options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

async fn dispatch(
    command: Subcommand,
    arguments: &[String],
    config: &Config,
    options: &Options,
) -> Result<(), Failure> {
    let mut arguments = match grammar(command).read(arguments)? {
        Read::Help(text) => return Output::new().last(text.as_bytes()).await,
        Read::Arguments(arguments) => arguments,
    };
    if config_file(options).is_some() {
        arguments.note_config_file();
    }
    match command {
        Subcommand::Init => return init::run(arguments).await,
        Subcommand::Settings => return settings::run().await,
        Subcommand::Check => return Err(Failure::usage("only a server binary can check its settings")),
        Subcommand::TestServer => return Err(Failure::usage("test-server needs a server binary")),
        // Listening for signals would replace their default action, and `work` handles them itself.
        Subcommand::Jwt => return jwt::run(arguments, options).await,
        Subcommand::Work => return work::run(arguments, config).await,
        _ => {}
    }
    let interrupt = Interrupt::install();
    match command {
        // These commands select their node themselves, because a channel's URL can name it.
        Subcommand::Connect => connect::run(arguments, config, &interrupt).await,
        Subcommand::Sub => subscribe::run(arguments, config, &interrupt).await,
        Subcommand::Reply => reply::run(arguments, config, &interrupt).await,
        Subcommand::Echo => echo::run(arguments, config, &interrupt).await,
        Subcommand::Token => interrupt.unless(token::run(arguments, config)).await,
        Subcommand::Update => interrupt.unless(update::run(arguments, config)).await,
        Subcommand::Delete => interrupt.unless(delete::run(arguments, config)).await,
        Subcommand::Hook => interrupt.unless(hook::run(arguments, config)).await,
        Subcommand::History => interrupt.unless(history::run(arguments, config)).await,
        Subcommand::Pub => interrupt.unless(publish::run(arguments, config)).await,
        Subcommand::Req => interrupt.unless(request::run(arguments, config)).await,
        Subcommand::Bench => {
            let node = Node::of(&arguments, config)?;
            bench::run(arguments, node, &interrupt).await
        }
        Subcommand::Create => {
            let node = Node::of(&arguments, config)?;
            interrupt.unless(create::run(arguments, node)).await
        }
        Subcommand::List => {
            let node = Node::of(&arguments, config)?;
            interrupt.unless(list::run(arguments, node)).await
        }
        Subcommand::Health => interrupt.unless(operate::health(&arguments, Node::of(&arguments, config)?)).await,
        Subcommand::Cluster => {
            let node = Node::of(&arguments, config)?;
            interrupt.unless(operate::cluster(&mut arguments, node)).await
        }
        Subcommand::Reset => interrupt.unless(operate::reset(&arguments, Node::of(&arguments, config)?)).await,
        Subcommand::Erase => interrupt.unless(erase::run(Node::of(&arguments, config)?)).await,
        Subcommand::Completions => completions::run(arguments, &table()).await,
        Subcommand::Man => manual::run(&table()).await,
        Subcommand::Close => interrupt.unless(close::run(arguments, config)).await,
        Subcommand::Tasks => interrupt.unless(tasks::run(arguments, config)).await,
        Subcommand::Dead => interrupt.unless(dead::run(arguments, config)).await,
        Subcommand::Schedules => {
            let node = Node::of(&arguments, config)?;
            interrupt.unless(schedules::run(arguments, node)).await
        }
        Subcommand::Connections => {
            let node = Node::of(&arguments, config)?;
            interrupt.unless(connections::run(arguments, node)).await
        }
        Subcommand::Recheck => {
            let node = Node::of(&arguments, config)?;
            interrupt.unless(recheck::run(arguments, node)).await
        }
        Subcommand::Backup => interrupt.unless(backup::run(arguments, config)).await,
        Subcommand::Restore => Err(Failure::usage("restore needs a server binary")),
        Subcommand::Outbox => Err(Failure::usage("outbox needs a server binary")),
        _ => Err(Failure::usage("this command requires a newer client")),
    }
}
