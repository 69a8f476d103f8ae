//! Startup: runs the command line, and prepares everything that a node needs before its shards start.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;

use socket2::Socket;
use wrs_client::TestServerRequest;
use wrs_core::access;
use wrs_core::boot::Boot;
use wrs_core::config::{Command, Config, HostFacts, Listener, LogFormat, Options, Parsed, Subcommand};
use wrs_core::event::LogEvent;
use wrs_core::unstable::error_list::ErrorList;
use wrs_core::unstable::event::Event;
use wrs_core::unstable::settings::{
    VERSION, config_file, describe, explain, help_of, is_test_server, load_with_errors, preview_schedules,
};
use wrs_core::unstable::webhook::Callable;

use crate::net::certificates::Certificates;
use crate::net::handoff;
use crate::net::listen;
use crate::process::failure::Failure;
use crate::process::limits::{open_files_max, raise_open_files_max};
use crate::process::log::Log;
use crate::process::output;
use crate::server::check::{Checked, check, check_with_directory, system_warning};
use crate::server::test_server::TestServer;
use crate::services::disk::Directory;
use crate::services::engine;
use crate::services::http_client::WebhookSender;
use crate::services::outbox::{self, commands::Finding};
use crate::services::reload::read_file;
use crate::services::storage::{capacity_warning, check_migration};
use crate::services::usage::Meter;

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
    // The only place that chooses the cryptography for TLS, also for the NATS client's own configurations. The call fails if a
    // host has installed a provider already, and that one then applies.
    #[cfg(feature = "aws-lc-rs")]
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    raise_open_files_max();
    let host = HostFacts {
        parallelism: std::thread::available_parallelism().map_or(1, usize::from),
        open_files_limit: open_files_max(),
    };
    let done = match load(&host) {
        Err(failure) => Err(failure),
        Ok((Parsed { command, config, warnings }, mut options)) => match command {
            Command::Client(Subcommand::Restore, arguments) => {
                return wrs_client::run_restore(&arguments, &config, crate::services::restore::restore);
            }
            Command::Client(Subcommand::Outbox, arguments) => {
                return wrs_client::run_outbox(&arguments, config, &options.clone(), |command, config| {
                    if command.adopts {
                        access::prepare(&mut options, config, read_file)?;
                    }
                    outbox::commands::run(command, config, &options)
                });
            }
            Command::Client(Subcommand::TestServer, arguments) => match TestServerRequest::parse(&arguments) {
                Ok(request) => run_test_server(&request, &host, serve),
                Err(code) => return code,
            },
            Command::Client(Subcommand::Check, arguments) if arguments.is_empty() => {
                print_check(&config, options, warnings)
            }
            Command::Client(command, arguments) => {
                #[cfg(all(feature = "mimalloc", target_os = "linux"))]
                crate::process::allocator::startup::restore_huge_pages();
                return wrs_client::run_subcommand(command, &arguments, &config, &options);
            }
            Command::Help => print_line(&help_of(program)),
            Command::Version => print_line(&format!("{program} {VERSION}")),
            Command::Serve => prepare_options(&config, &mut options, warnings)
                .and_then(|warnings| serve_and_flush(config, &options, &warnings, io::stdout(), serve)),
        },
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Parses the command line and loads the settings. If a node's settings are invalid, the remaining checks add their errors.
fn load(host: &HostFacts) -> Result<(Parsed, Options), Failure> {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let message = |error| wrs_client::usage_message(&error, &arguments);
    let ((parsed, mut options), invalid) = load_with_errors(arguments.clone(), std::env::vars_os(), host, read_file)
        .map_err(|error| Failure::bad_configuration(message(error)))?;
    if invalid.is_empty() {
        return Ok((parsed, options));
    }
    let mut errors = ErrorList::default();
    invalid.into_iter().for_each(|error| errors.add(message(error)));
    if !matches!(parsed.command, Command::Serve | Command::Client(Subcommand::Check, _)) {
        return Err(Failure::bad_configuration(errors.into_text()));
    }
    errors.check(access::prepare(&mut options, &parsed.config, read_file));
    Err(with_errors_in_files(errors, &parsed.config, &options))
}

/// Completes a list of errors with those in the files and rules that the settings name.
fn with_errors_in_files(mut errors: ErrorList, config: &Config, options: &Options) -> Failure {
    errors.check(check_with_directory(config).map_err(|why| explain(options, &why)));
    Failure::bad_configuration(errors.into_text())
}

/// Loads the namespaces and keys into `options`. Returns `warnings` with those that it adds.
fn prepare_options(config: &Config, options: &mut Options, mut warnings: Vec<String>) -> Result<Vec<String>, Failure> {
    let mut errors = ErrorList::default();
    let outbox = errors.check(outbox::check_settings(options).map_err(|why| explain(options, &why)));
    let prepared = outbox.and(errors.check(access::prepare(options, config, read_file)));
    warnings.extend(prepared.ok_or_else(|| with_errors_in_files(errors, config, options))?);
    let capacity = config.data_dir.as_deref().and_then(|path| capacity_warning(path, options.storage_max()));
    warnings.extend(capacity.map(|warning| explain(options, &warning)));
    Ok(warnings)
}

/// Runs `wrs test-server`. Its log goes to standard error, because its parent reads standard output.
fn run_test_server(
    request: &TestServerRequest,
    host: &HostFacts,
    serve: impl FnOnce(Config, &Options, &[String], Log) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let server = TestServer::new(request)?;
    let served = server.load(host).and_then(|(Parsed { config, warnings, .. }, mut options)| {
        let warnings = prepare_options(&config, &mut options, warnings)?;
        server.supervise(&options);
        serve_and_flush(config, &options, &warnings, io::stderr(), serve)
    });
    server.finish(served)
}

/// Runs `wrs check`.
fn print_check(config: &Config, mut options: Options, warnings: Vec<String>) -> Result<(), Failure> {
    let mut warnings = prepare_options(config, &mut options, warnings)?;
    let checked = check_with_directory(config).map_err(|why| Failure::bad_configuration(explain(&options, &why)))?;
    warnings.extend(checked.warnings.iter().map(|warning| explain(&options, warning)));
    let migration = config.data_dir.as_deref().and_then(|path| check_migration(path).unwrap_or_else(Some));
    warnings.extend(migration.map(|warning| explain(&options, &warning)));
    warnings.extend(system_warning());
    let note = if config_file(&options).is_some() { "" } else { " No configuration file was given with --config." };
    let schedules = preview_schedules(&options, config, std::time::UNIX_EPOCH.elapsed().unwrap_or_default());
    print_line(&format!("{}{schedules}\n\nThe settings are valid.{note}", describe(&options, config)))?;
    let engine = options.engine().map(|settings| engine::check(settings, config.message_bytes_max)).transpose();
    if let Ok(Some(findings)) = &engine {
        print_line(&format!("The engine is suitable for shared channels: {}", findings.primaries.join(", ")))?;
        warnings.extend(findings.warnings.iter().map(|warning| explain(&options, &format!("WRS_ENGINE: {warning}"))));
    }
    let outbox = outbox::commands::check(config, &options);
    match &outbox {
        Ok(Some(Finding::Usable(table))) => print_line(&format!("The outbox table {table} is usable."))?,
        Ok(Some(Finding::Foreign(why))) => warnings.push(explain(&options, &format!("WRS_OUTBOX: {why}"))),
        Ok(None) | Err(_) => {}
    }
    let program = wrs_client::program();
    let mut lines = warnings.iter();
    lines
        .try_for_each(|warning| writeln!(io::stderr(), "{program}: warning: {warning}"))
        .map_err(Failure::cannot("cannot write to standard error"))?;
    engine.map(drop).map_err(Failure::cannot(explain(&options, "WRS_ENGINE is not usable")))?;
    outbox.map(drop).map_err(io::Error::other).map_err(Failure::cannot(explain(&options, "WRS_OUTBOX is not usable")))
}

/// Prints the result of a command. It may block, because the process has nothing else to do.
fn print_line(text: &str) -> Result<(), Failure> {
    writeln!(io::stdout(), "{text}").map_err(Failure::cannot("cannot write to standard output"))
}

/// Runs a server. From here on, no output blocks on its reader.
fn serve_and_flush(
    config: Config,
    options: &Options,
    warnings: &[String],
    log_stream: impl Write + Send + 'static,
    serve: impl FnOnce(Config, &Options, &[String], Log) -> Result<(), Failure>,
) -> Result<(), Failure> {
    output::install_panic_hook();
    let log = Log::with_stream(Arc::new(config.clone()), log_stream)
        .map_err(Failure::cannot("cannot start the logging thread"))?;
    let served = serve(config, options, warnings, log.clone());
    outbox::stop();
    log.flush();
    served.map_err(|failure| failure.map_why(|why| explain(options, why)))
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
    /// Sends outgoing HTTP requests. Present if webhooks or `authorize` are enabled.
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
    /// The cluster port, where other nodes connect. See [`Boot::node_address`].
    pub links: Option<Socket>,
    /// The data directory, if one is configured.
    pub directory: Option<Directory>,
}

fn start_sender(boot: &Boot, port: u16) -> Result<WebhookSender, Failure> {
    let own_ports =
        [port, boot.public_port].into_iter().chain(boot.node_address().map(|address| address.port())).collect();
    WebhookSender::start(Callable { allowed: boot.config.hooks_allow.clone(), own_ports })
        .map_err(Failure::cannot("cannot start the webhook sender"))
}

impl Node {
    /// Reads the configured files, opens the ports and logs the warnings.
    ///
    /// # Errors
    /// A file is invalid, a port is in use, or the data directory is locked by another process or has no room for its upgrade.
    pub fn prepare(config: Config, warnings: &[String], log: Log) -> Result<Self, Failure> {
        Node::prepare_for(&Options::default(), config, warnings, log)
    }

    /// Like [`Node::prepare`], but its own warnings name the settings as `options` got them.
    pub(crate) fn prepare_for(
        options: &Options,
        config: Config,
        warnings: &[String],
        log: Log,
    ) -> Result<Self, Failure> {
        let config = Arc::new(config);
        let Checked { certificates, readme, warnings: mut startup_warnings } =
            check(&config).map_err(Failure::bad_configuration)?;
        let clients = open_port(SocketAddr::new(config.bind, config.api_port), "")?;
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(|error| {
            Failure::cannot_run(format!("cannot get random bytes from the operating system: {error}"))
        })?;
        let port = listen::port(&clients);
        let mut boot = Boot::new(config.clone(), key, port, Some(wrs_pages::new(&config, port, readme)));
        let links =
            boot.node_address().map(|address| open_port(address, " for other nodes (WRS_NODE_PORT)")).transpose()?;
        boot.node_port = links.as_ref().map_or(config.node_port, listen::port);
        let meter = Meter::start(log.clone()).map_err(Failure::cannot("cannot start the process metrics thread"))?;
        let calls = (config.hooks || config.pusher_hook.is_some()).then(|| start_sender(&boot, port)).transpose()?;
        let mut directory = None;
        if let Some(path) = &config.data_dir {
            // Log the path first, because a hung disk blocks the startup here.
            let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            log.write(Event::DataDirectory { path: path.display().to_string() });
            // This precedes every write, so that the earlier version can still use a directory that is refused.
            startup_warnings.extend(check_migration(&path).map_err(Failure::cannot_run)?);
            let opened = Directory::open(&path).map_err(Failure::cannot_run)?;
            directory = Some(opened.directory);
            boot.stored = Some(opened.stored);
            startup_warnings.extend(opened.warnings);
        }
        if calls.is_some() {
            startup_warnings.extend(wrs_client::trust_warnings());
        }
        for why in warnings.iter().cloned().chain(startup_warnings.iter().map(|warning| explain(options, warning))) {
            log.write(Event::ConfigDoubtful { why });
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

    /// Lets the shards ask backends for rights, if `WRS_AUTHORIZE_SECRET` is set.
    ///
    /// # Errors
    /// The thread for outgoing requests cannot be started.
    pub fn with_authorize(mut self, options: &Options) -> Result<Self, Failure> {
        if self.calls.is_none() && options.has_authorize_secret() {
            self.calls = Some(start_sender(&self.boot, self.port)?);
        }
        Ok(self)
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
        self.greeting_from(self.boot.greeting(runtime, self.port))
    }

    /// Like [`Node::greeting`], but suggests a named channel if the options let a user join one.
    pub fn greeting_with_options(&self, runtime: &str, options: &Options) -> Greeting {
        // `wrs jwt` would sign with the secret of the configuration file, which a test server does not use.
        if is_test_server(options) {
            return self.greeting(runtime);
        }
        let command = wrs_client::command_line(config_file(options));
        self.greeting_from(self.boot.greeting_with_options(runtime, self.port, options, &command))
    }

    fn greeting_from(&self, text: String) -> Greeting {
        let config = &self.boot.config;
        let format = match config.log_format {
            LogFormat::Text => Format::Text(text),
            LogFormat::Json => {
                let listening = Event::Listening {
                    address: SocketAddr::new(config.bind, self.port),
                    cluster: self.boot.node_address(),
                    tls: config.tls.is_some(),
                    shards: config.shards,
                };
                Format::Json(Box::new(listening), self.boot.client_limit_event())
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
    Json(Box<Event>, LogEvent),
}

impl Greeting {
    /// Writes the message to the log.
    pub fn write(self) {
        match self.format {
            Format::Text(text) => self.log.write_line(text),
            Format::Json(listening, client_limit) => {
                self.log.write(*listening);
                self.log.write(client_limit);
            }
        }
        for event in self.listeners {
            self.log.write(event);
        }
    }
}

fn open_port(address: SocketAddr, purpose: &str) -> Result<Socket, Failure> {
    listen::bind(address).map_err(Failure::cannot(format!("cannot listen on {address}{purpose}")))
}
