//! `wrs test-server`: a temporary node that ends with its parent.
//!
//! The operating system closes the pipe on standard input however the parent ends, so the parent needs no exit handler. One thread
//! waits for that, and another prints the node's address and secrets once it is ready.

use std::io::{self, Write};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use wrs_client::TestServerRequest;
use wrs_core::config::{HostFacts, Options, Parsed};
use wrs_core::unstable::settings::{load_test_server, namespaces_json, test_settings_toml};

use crate::process::failure::Failure;
use crate::process::output;
use crate::server::observer;
use crate::server::test_directory::{Secrets, TestDirectory};
use crate::services::http_client::download;
use crate::services::reload::read_file;
use crate::shard::envelope::Envelope;
use crate::shard::mesh::Mesh;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const READY_INTERVAL: Duration = Duration::from_millis(10);
const READY_BYTES_MAX: usize = 1 << 10;
/// The drain is short, because the clients have usually ended with the parent.
const FIXED_FLAGS: [&str; 3] = ["--shards=1", "--auth-resources=manage", "--drain-timeout=1s"];

/// What the other threads report. Each event occurs at most once.
enum Progress {
    /// The parent may know the directory from now on.
    Ready,
    InputClosed,
    Failed(Failure),
}

/// The line on standard output.
#[derive(Serialize)]
struct Announcement<'a> {
    url: &'a str,
    #[serde(flatten)]
    secrets: &'a Secrets,
    dir: &'a Path,
}

/// One run of `wrs test-server`.
pub(super) struct TestServer<'a> {
    request: &'a TestServerRequest,
    directory: TestDirectory,
    reporter: Sender<Progress>,
    progress: Receiver<Progress>,
}

impl<'a> TestServer<'a> {
    /// Creates or opens the directory.
    pub(super) fn new(request: &'a TestServerRequest) -> Result<Self, Failure> {
        let directory = match &request.directory {
            Some(path) => TestDirectory::open(Path::new(path))?,
            None => TestDirectory::create(TestServerRequest::DEFAULT_CONFIG)?,
        };
        let (reporter, progress) = channel();
        Ok(TestServer { request, directory, reporter, progress })
    }

    /// Returns the node's settings.
    pub(super) fn load(&self, host: &HostFacts) -> Result<(Parsed, Options), Failure> {
        let own_config = self.directory.config_file();
        let config = self.request.config.as_deref().map_or(own_config.as_path(), Path::new);
        if config.as_os_str().is_empty() {
            return Err(Failure::bad_configuration("--config is empty"));
        }
        let secrets = self.directory.secrets();
        let mut flags = vec![
            format!("--config={}", config.display()),
            format!("--data-dir={}", self.directory.data_directory().display()),
            format!("--port-api={}", self.request.port.unwrap_or(self.directory.port())),
            format!("--auth-token={}", secrets.api_token),
            format!("--jwt-secret={}", secrets.jwt_secret),
            format!("--authorize-secret={}", secrets.authorize_secret),
        ];
        // The URL has a password, so it is no argument of the process.
        flags.extend(
            std::env::var("WRS_TEST_OUTBOX").ok().filter(|url| !url.is_empty()).map(|url| format!("--outbox={url}")),
        );
        flags.extend(FIXED_FLAGS.map(str::to_owned));
        load_test_server(flags, std::env::vars_os(), host, read_file)
            .map_err(|error| Failure::bad_configuration(error.to_string()))
    }

    /// Arranges for the threads to start with the node. Until then, another process may own the directory.
    pub(super) fn supervise(&self, options: &Options) {
        let namespaces = namespaces_json(options).unwrap_or("{}").to_owned();
        let settings = test_settings_toml(options);
        let directory = self.directory.clone();
        let reporter = self.reporter.clone();
        observer::register(move |port, mesh| {
            let supervisor =
                Supervisor { directory: directory.clone(), mesh: mesh.clone(), reporter: reporter.clone() };
            if let Err(failure) = supervisor.start(port, &namespaces, &settings) {
                supervisor.stop(Progress::Failed(failure));
            }
        });
    }

    /// Called when the node has stopped, or has failed to start. Deletes the directory unless the parent can still restart it.
    pub(super) fn finish(self, mut served: Result<(), Failure>) -> Result<(), Failure> {
        let mut parent_knows_directory = self.request.directory.is_some();
        let mut is_input_closed = false;
        for progress in self.progress.try_iter() {
            match progress {
                Progress::Ready => parent_knows_directory = true,
                Progress::InputClosed => is_input_closed = true,
                Progress::Failed(failure) => served = served.and(Err(failure)),
            }
        }
        if is_input_closed {
            output::write_error(format!(
                "{}: test-server has stopped because its standard input was closed. To keep it running, give it an open pipe or a terminal.",
                wrs_client::program()
            ));
        }
        if parent_knows_directory && !is_input_closed {
            return served;
        }
        served.and(self.directory.delete())
    }
}

/// What the threads beside a running node share.
#[derive(Clone)]
struct Supervisor {
    directory: TestDirectory,
    mesh: Mesh,
    reporter: Sender<Progress>,
}

impl Supervisor {
    fn start(&self, port: u16, namespaces: &str, settings: &str) -> Result<(), Failure> {
        let path = self.directory.path().display();
        self.directory.save(port, namespaces, settings).map_err(Failure::cannot(format!("cannot write to {path}")))?;
        self.spawn("test-input", |supervisor| {
            // A read error also means that the parent is gone.
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            supervisor.stop(Progress::InputClosed);
        })?;
        self.spawn("test-ready", move |supervisor| {
            if let Err(failure) = supervisor.announce(&format!("http://127.0.0.1:{port}")) {
                supervisor.stop(Progress::Failed(failure));
            }
        })
    }

    fn spawn(&self, name: &str, run: impl FnOnce(Supervisor) + Send + 'static) -> Result<(), Failure> {
        let supervisor = self.clone();
        let thread = thread::Builder::new().name(name.to_owned()).spawn(|| run(supervisor));
        thread.map(drop).map_err(Failure::cannot("cannot start a thread"))
    }

    fn announce(&self, url: &str) -> Result<(), Failure> {
        wait_until_ready(url)?;
        let announcement = Announcement { url, secrets: self.directory.secrets(), dir: self.directory.path() };
        self.report(Progress::Ready);
        serde_json::to_string(&announcement)
            .map_err(io::Error::from)
            .and_then(|line| writeln!(io::stdout(), "{line}"))
            .map_err(Failure::cannot("cannot write to standard output"))
    }

    fn stop(&self, cause: Progress) {
        self.report(cause);
        self.mesh.broadcast(|| Envelope::Drain);
    }

    fn report(&self, progress: Progress) {
        // An error means that the process is already exiting.
        let _ = self.reporter.send(progress);
    }
}

fn wait_until_ready(url: &str) -> Result<(), Failure> {
    let deadline = Instant::now() + READY_TIMEOUT;
    while let Err(why) =
        download(&format!("{url}/readyz"), READY_BYTES_MAX, deadline.saturating_duration_since(Instant::now()))
    {
        if Instant::now() >= deadline {
            let seconds = READY_TIMEOUT.as_secs();
            return Err(Failure::cannot_run(format!("the server is not ready after {seconds} seconds: {why}")));
        }
        thread::sleep(READY_INTERVAL);
    }
    Ok(())
}
