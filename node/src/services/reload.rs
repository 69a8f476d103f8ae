//! Loads the configuration file, `WRS_NAMESPACES` and `WRS_JWT_KEYS` while the node runs, and passes the results to the shards.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use wrs_core::access::{KEY_RELOAD_INTERVAL, KEY_REQUEST_INTERVAL, KEY_SET_BYTES_MAX, NAMESPACES_BYTES_MAX, Reload};
use wrs_core::config::{BridgeSettings, Config, KeySource, Options};
use wrs_core::unstable::settings::{self, config_file, namespace_warnings};

use crate::process::log::Log;
use crate::services::http_client::download;

/// How long the download of a key set may take.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Passes a result to every shard.
pub(crate) type Publish = Arc<dyn Fn(&Reload) + Send + Sync>;

/// Why the key set is loaded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Schedule,
    Signal,
    UnknownKey,
}

pub(crate) struct Reloader {
    config: Arc<Config>,
    log: Log,
    publish: Publish,
    /// The settings that the node started with.
    options: Options,
    /// Each shard sends at most one request in [`KEY_REQUEST_INTERVAL`].
    keys: Option<Sender<Cause>>,
}

impl Reloader {
    /// Starts the thread that loads keys, if there are any to load. It ends when the reloader is dropped.
    pub(crate) fn start(config: Arc<Config>, options: &Options, log: Log, publish: Publish) -> io::Result<Self> {
        let mut keys = None;
        if let Some(source) = options.jwt_keys().cloned() {
            let ((sender, causes), log, publish) = (channel(), log.clone(), publish.clone());
            thread::Builder::new()
                .name("jwt-keys".into())
                .spawn(move || load_keys(&source, &causes, &log, &publish))?;
            keys = Some(sender);
        }
        Ok(Reloader { config, log, publish, options: options.clone(), keys })
    }

    /// Handles SIGHUP. It waits for the disk.
    pub(crate) fn reload_all(&self) {
        self.send(Cause::Signal);
        let reloaded = settings::reload(&self.options, &self.config, reread_file);
        if let Some(namespaces) = &reloaded.namespaces {
            (self.publish)(namespaces);
        }
        for event in reloaded.events {
            self.log.write(event);
        }
        // With a configuration file, the namespaces were reloaded above, from the path that applies now.
        if let Some(path) = self.options.namespaces_path()
            && config_file(&self.options).is_none()
        {
            let bridge = self.options.bridge().map(BridgeSettings::system);
            let loaded = reread_file(path, NAMESPACES_BYTES_MAX);
            let reload = Reload::namespaces(loaded.as_deref().map_err(String::clone), &self.config).for_bridge(bridge);
            let reload =
                reload.for_authorize(self.options.has_authorize_secret()).for_engine(self.options.engine().is_some());
            (self.publish)(&reload);
            for warning in namespace_warnings(&self.options, &self.config, loaded.as_deref().unwrap_or_default()) {
                self.log.write(warning);
            }
            self.log.write(reload.event());
        }
    }

    /// A token names an unknown key.
    pub(crate) fn request_keys(&self) {
        self.send(Cause::UnknownKey);
    }

    fn send(&self, cause: Cause) {
        if let Some(keys) = &self.keys {
            // The thread runs as long as this sender exists.
            let _ = keys.send(cause);
        }
    }
}

fn load_keys(source: &KeySource, causes: &Receiver<Cause>, log: &Log, publish: &Publish) {
    let (mut next, mut previous) = (Some(Cause::Schedule), None);
    let mut last_requested: Option<Instant> = None;
    while let Some(cause) = next {
        let is_requested = cause == Cause::UnknownKey;
        if !is_requested || last_requested.is_none_or(|at| at.elapsed() >= KEY_REQUEST_INTERVAL) {
            let loaded = match source {
                KeySource::Url(url) => download(url, KEY_SET_BYTES_MAX + 1, DOWNLOAD_TIMEOUT),
                KeySource::File(path) => reread_file(path, KEY_SET_BYTES_MAX),
                _ => Err("this kind of source is not supported".to_owned()),
            };
            if is_requested {
                last_requested = Some(Instant::now());
            }
            let reload = Reload::keys(loaded.as_deref().map_err(String::clone), is_requested);
            publish(&reload);
            if !reload.is_ok() || cause == Cause::Signal || previous.as_ref() != Some(&loaded) {
                log.write(reload.event());
            }
            previous = Some(loaded);
        }
        next = match causes.recv_timeout(KEY_RELOAD_INTERVAL) {
            Ok(cause) => Some(cause),
            Err(RecvTimeoutError::Timeout) => Some(Cause::Schedule),
            Err(RecvTimeoutError::Disconnected) => None,
        };
    }
}

/// Like [`read_file`], for a file that was already read at startup. A pipe would be empty now, or would block until it has a writer.
fn reread_file(path: &Path, limit: usize) -> Result<Vec<u8>, String> {
    if path.metadata().is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir()) {
        return Err("it is a pipe or a device, which is read only at startup; use a regular file".to_owned());
    }
    read_file(path, limit)
}

/// Reads up to one byte more than `limit`, so that the caller can tell that a file is too long.
pub(crate) fn read_file(path: &Path, limit: usize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(limit as u64 + 1).read_to_end(&mut bytes));
    read.map(|_| bytes).map_err(|error| format!("cannot read the file: {error}"))
}
