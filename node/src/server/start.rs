//! Startup: runs the command line, and prepares everything that a node needs before its shards start.

use std::borrow::Cow;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use socket2::Socket;
use wrs_core::access;
use wrs_core::boot::{Boot, check_rules, check_urls};
use wrs_core::config::Options;
use wrs_core::config::{Command, Config, HostFacts, Listener, LogFormat, Parsed};
use wrs_core::event::{Event, LogEvent};
use wrs_core::unstable::settings::{VERSION, help_of};
use wrs_core::unstable::text;
use wrs_core::unstable::web::MARKDOWN_BYTES_MAX;
use wrs_core::unstable::webhook::Callable;

use crate::net::certificates::Certificates;
use crate::net::handoff;
use crate::net::listen;
use crate::process::failure::Failure;
use crate::process::limits::{open_files_max, raise_open_files_max};
use crate::process::log::Log;
use crate::process::output;
use crate::services::disk::Directory;
use crate::services::reload::read_file;
use crate::services::storage::capacity_warning;
use crate::services::usage::Meter;
use crate::services::webhooks::{WebhookSender, trust_warnings};

/// The size limit for the file in `WRS_README_PATH`.
const README_BYTES_MAX: usize = 64 << 20;

/// Runs the command line. `program` is the binary's name. To start a server, it calls `serve` with the configuration,
/// its warnings and the log. `serve` returns when the server has stopped.
pub fn main(program: &'static str, serve: impl FnOnce(Config, &[String], Log) -> Result<(), Failure>) -> ExitCode {
    main_with_options(program, |config, _, warnings, log| serve(config, warnings, log))
}

/// Does what [`main`] does, and passes the [`Options`] to `serve` too.
pub fn main_with_options(
    program: &'static str,
    serve: impl FnOnce(Config, &Options, &[String], Log) -> Result<(), Failure>,
) -> ExitCode {
    wrs_client::name_program(program);
    raise_open_files_max();
    let host = HostFacts {
        parallelism: std::thread::available_parallelism().map_or(1, usize::from),
        open_files_limit: open_files_max(),
    };
    let done = match Options::parse_os(std::env::args_os().skip(1), std::env::vars_os(), &host) {
        Err(error) => Err(Failure::bad_configuration(error.message(std::env::args_os().skip(1)))),
        Ok((Parsed { command, config, mut warnings }, mut options)) => match command {
            Command::Help | Command::Client(..) => match options.subcommand() {
                Some((wrs_core::config::Subcommand::Restore, arguments)) => {
                    return wrs_client::run_restore(arguments, &config, crate::services::restore::restore);
                }
                Some((command, arguments)) => return wrs_client::run_subcommand(command, arguments, &config, &options),
                None => print_line(&help_of(program)),
            },
            Command::Version => print_line(&format!("{program} {VERSION}")),
            Command::Serve => match access::prepare(&mut options, &config, read_file) {
                Ok(more) => {
                    warnings.extend(more);
                    let data_directory = config.data_dir.as_deref();
                    warnings.extend(data_directory.and_then(|path| capacity_warning(path, options.storage_max())));
                    serve_and_flush(config, &warnings, |config, warnings, log| serve(config, &options, warnings, log))
                }
                Err(why) => Err(Failure::bad_configuration(why)),
            },
        },
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Prints the result of a command. It may block, because the process has nothing else to do.
fn print_line(text: &str) -> Result<(), Failure> {
    writeln!(io::stdout(), "{text}").map_err(Failure::cannot("cannot write to standard output"))
}

/// Runs a server. From here on, no output blocks on its reader.
fn serve_and_flush(
    config: Config,
    warnings: &[String],
    serve: impl FnOnce(Config, &[String], Log) -> Result<(), Failure>,
) -> Result<(), Failure> {
    output::install_panic_hook();
    let log = Log::new(Arc::new(config.clone())).map_err(Failure::cannot("cannot start the logging thread"))?;
    let served = serve(config, warnings, log.clone());
    log.flush();
    served
}

/// A node whose shards have not started yet.
#[derive(Debug)]
pub struct Node {
    /// The initial state of shard 0. The other shards use [`Boot::for_sibling`].
    pub boot: Boot,
    /// The resources that only shard 0 gets.
    pub control: ControlResources,
    /// The TLS configuration for new connections.
    pub certificates: Certificates,
    /// The node's log.
    pub log: Log,
    /// Measures the resource usage of the process.
    pub meter: Meter,
    /// Sends webhook requests. Present if webhooks are enabled.
    pub calls: Option<WebhookSender>,
    port: u16,
    pub(crate) listeners: Vec<Listener>,
    /// One socket for each of `listeners`.
    pub(crate) listener_sockets: Vec<Socket>,
}

/// The node's listening sockets and data directory, which shard 0 owns.
#[derive(Debug)]
pub struct ControlResources {
    /// The API port, where clients connect.
    pub clients: Socket,
    /// The cluster port, where other nodes connect.
    pub links: Socket,
    /// The data directory, if one is configured.
    pub directory: Option<Directory>,
}

impl Node {
    /// Reads the configured files, opens the ports and logs the warnings.
    ///
    /// # Errors
    /// A file is invalid, a port is in use, or another process has locked the data directory.
    pub fn prepare(config: Config, warnings: &[String], log: Log) -> Result<Self, Failure> {
        let config = Arc::new(config);
        check_rules(&config).map_err(Failure::bad_configuration)?;
        check_urls(&config).map_err(Failure::bad_configuration)?;
        let certificates = Certificates::read(&config).map_err(Failure::bad_configuration)?;
        let readme = config.readme_path.as_deref().map(read_readme).transpose().map_err(Failure::bad_configuration)?;
        let is_long = readme.as_ref().is_some_and(|text| text.len() > MARKDOWN_BYTES_MAX);
        let clients = open_port(SocketAddr::new(config.bind, config.api_port), "")?;
        let link_address = SocketAddr::new(config.node_bind(), config.node_port);
        let links = open_port(link_address, " for other nodes (WRS_NODE_PORT)")?;
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(|error| {
            Failure::cannot_run(format!("cannot get random bytes from the operating system: {error}"))
        })?;
        let port = listen::port(&clients);
        let mut boot = Boot::new(config.clone(), key, port, readme);
        boot.node_port = listen::port(&links);
        let meter = Meter::start(log.clone()).map_err(Failure::cannot("cannot start the process metrics thread"))?;
        let own_ports = vec![port, boot.public_port, boot.node_port];
        let callable = Callable { allowed: config.hooks_allow.clone(), own_ports };
        let calls = (config.hooks || config.pusher_hook.is_some()).then(|| WebhookSender::start(callable)).transpose();
        let calls = calls.map_err(Failure::cannot("cannot start the webhook sender"))?;
        let (mut directory, mut startup_warnings) = (None, Vec::new());
        if let Some(path) = &config.data_dir {
            // Log the path first, because a hung disk blocks the startup here.
            let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            log.write(&Event::DataDirectory { path: path.display().to_string() });
            let opened = Directory::open(&path).map_err(Failure::cannot_run)?;
            directory = Some(opened.directory);
            boot.stored = Some(opened.stored);
            startup_warnings = opened.warnings;
        }
        if calls.is_some() {
            startup_warnings.extend(trust_warnings());
        }
        if is_long {
            let shown = "/readme will show it as plain text";
            startup_warnings.push(format!("WRS_README_PATH is larger than {MARKDOWN_BYTES_MAX} bytes: {shown}"));
        }
        for why in warnings.iter().cloned().chain(boot.warnings()).chain(startup_warnings) {
            log.write(&Event::ConfigDoubtful { why });
        }
        let (control, listeners, listener_sockets) =
            (ControlResources { clients, links, directory }, Vec::new(), Vec::new());
        Ok(Node { boot, control, certificates, log, meter, calls, port, listeners, listener_sockets })
    }

    /// Opens the ports of `WRS_LISTEN`. The shards must be created with the same options.
    ///
    /// # Errors
    /// A port that cannot be opened.
    pub fn with_listeners(self, options: &Options) -> Result<Self, Failure> {
        let listener_sockets = handoff::bind(options.listeners())?;
        Ok(Node { listeners: options.listeners().to_vec(), listener_sockets, ..self })
    }

    /// Sends webhook requests through `WRS_HOOKS_PROXY`, if it is set.
    #[must_use]
    pub fn with_proxy(self, options: &Options) -> Self {
        if let (Some(calls), Some(proxy)) = (&self.calls, options.hooks_proxy()) {
            calls.use_proxy(proxy);
        }
        self
    }

    /// Returns the startup message, to be written once the node serves.
    pub fn greeting(&self, runtime: &str) -> Greeting {
        let config = &self.boot.config;
        let format = match config.log_format {
            LogFormat::Text => Format::Text(self.boot.greeting(runtime, self.port)),
            LogFormat::Json => {
                let listening = Event::Listening {
                    address: SocketAddr::new(config.bind, self.port),
                    cluster: self.boot.node_address(),
                    tls: config.tls.is_some(),
                    shards: config.shards,
                };
                Format::Json(listening, self.boot.client_limit_event())
            }
        };
        let started =
            |(listener, socket): (&Listener, &Socket)| self.boot.listener_event(listener, listen::port(socket));
        let listeners = self.listeners.iter().zip(&self.listener_sockets).map(started).collect();
        Greeting { log: self.log.clone(), format, listeners }
    }
}

/// The startup message of a node.
#[derive(Debug)]
pub struct Greeting {
    log: Log,
    format: Format,
    listeners: Vec<LogEvent>,
}

#[derive(Debug)]
enum Format {
    Text(String),
    Json(Event, LogEvent),
}

impl Greeting {
    /// Writes the message to the log.
    pub fn write(self) {
        match self.format {
            Format::Text(text) => self.log.write_line(text),
            Format::Json(listening, client_limit) => {
                self.log.write(&listening);
                self.log.write_event(&client_limit);
            }
        }
        self.listeners.iter().for_each(|event| self.log.write_event(event));
    }
}

/// Reads the Markdown file of `WRS_README_PATH`. An error names the variable.
fn read_readme(path: &Path) -> Result<String, String> {
    let refuse = |why: &dyn Display| format!("WRS_README_PATH={:?}: {why}", path.display().to_string());
    let file = File::open(path).map_err(|error| refuse(&error))?;
    let mut bytes = Vec::new();
    // Read one byte more than the limit to detect a file that is too long.
    file.take(README_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(|error| refuse(&error))?;
    if bytes.len() > README_BYTES_MAX {
        return Err(refuse(&format_args!("the file exceeds the limit of {README_BYTES_MAX} bytes")));
    }
    text::decode(&bytes).map(Cow::into_owned).map_err(|why| refuse(&why))
}

fn open_port(address: SocketAddr, purpose: &str) -> Result<Socket, Failure> {
    listen::bind(address).map_err(Failure::cannot(format!("cannot listen on {address}{purpose}")))
}
