//! What this project's servers need for `wrs check` and `wrs test-server`, and to reload the configuration file.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use super::{Config, Options, Parsed};
use crate::base::error_list::ErrorList;
use crate::settings::{self as internal, BridgeSettings, ConfigError, HostFacts};
use crate::telemetry::event::{Event, LogEvent};
use crate::users::schedules::Schedules;
use crate::users::{self, Reload};

/// Returns the path of the configuration file.
pub fn config_file(options: &Options) -> Option<&Path> {
    options.sources.file()
}

/// Returns a table of the effective settings and their sources, without secrets.
pub fn describe(options: &Options, config: &Config) -> String {
    internal::describe(&options.sources, &options.to_internal(config))
}

/// Lists the next runs of each schedule, after an empty line. `now` is the time since the Unix epoch.
pub fn preview_schedules(options: &Options, config: &Config, now: Duration) -> String {
    Schedules::of(&options.to_internal(config)).preview(now.as_secs().saturating_mul(1_000))
}

/// Adds the line of the configuration file to a message about a setting, and replaces variables with the keys or flags in use.
pub fn explain(options: &Options, message: &str) -> String {
    options.sources.explain(message)
}

/// Like [`Options::load`], but it also returns every error in the settings. Such a setting has its default, so after an error the
/// result is fit only for further checks. [`explain`] leaves out their errors that follow from these.
///
/// # Errors
/// The command line is invalid, or the configuration file is unreadable or not TOML.
pub fn load_with_errors(
    args: impl IntoIterator<Item = OsString>,
    env: impl IntoIterator<Item = (OsString, OsString)>,
    host: &HostFacts,
    read: impl Fn(&Path, usize) -> Result<Vec<u8>, String>,
) -> Result<((Parsed, Options), Vec<ConfigError>), ConfigError> {
    let mut invocation = internal::load_with_errors(args, env, host, &read)?;
    let errors = invocation.sources.take_errors();
    Ok((Options::split(invocation), errors))
}

/// Like [`Options::load`], for `wrs test-server`. It takes only the namespaces and the rules for sizes, names and claims from the file, and no setting from `env`.
///
/// # Errors
/// A flag is invalid, or the file is unreadable or invalid.
pub fn load_test_server(
    flags: Vec<String>,
    env: impl IntoIterator<Item = (OsString, OsString)>,
    host: &HostFacts,
    read: impl Fn(&Path, usize) -> Result<Vec<u8>, String>,
) -> Result<(Parsed, Options), ConfigError> {
    internal::load_test_server(flags, env, host, &read).map(Options::split)
}

/// Returns whether the options came from [`load_test_server`].
pub fn is_test_server(options: &Options) -> bool {
    options.config.is_test_server
}

/// Returns the settings that a test server has taken, apart from the namespaces, as lines of a configuration file.
pub fn test_settings_toml(options: &Options) -> String {
    options.sources.test_settings_toml()
}

/// Returns the namespaces as JSON, once [`prepare`](crate::access::prepare) has loaded them.
pub fn namespaces_json(options: &Options) -> Option<&str> {
    options.config.namespaces.json.as_deref()
}

/// Returns the warnings about the file of `WRS_NAMESPACES`, when a node without a configuration file loads it again.
pub fn namespace_warnings(options: &Options, config: &Config, content: &[u8]) -> Vec<LogEvent> {
    let warnings = users::file_warnings(content, &options.to_internal(config));
    warnings.into_iter().map(|why| LogEvent(Event::ConfigDoubtful { why })).collect()
}

/// The result of [`reload`].
#[derive(Default, Debug)]
#[non_exhaustive]
pub struct Reloaded {
    /// The namespaces for every shard. Present if there is a configuration file and it is valid.
    pub namespaces: Option<Reload>,
    /// The events to log.
    pub events: Vec<LogEvent>,
}

/// Reads the configuration file and the secret files of a running node again. `options` and `config` are those that it started with.
pub fn reload(options: &Options, config: &Config, read: impl Fn(&Path, usize) -> Result<Vec<u8>, String>) -> Reloaded {
    if !options.sources.has_files() {
        return Reloaded::default();
    }
    try_reload(options, options.to_internal(config), &read).unwrap_or_else(|reason| Reloaded {
        namespaces: None,
        events: vec![LogEvent(Event::ConfigReloadFailed { reason })],
    })
}

fn try_reload(
    options: &Options,
    running: internal::Config,
    read: &impl Fn(&Path, usize) -> Result<Vec<u8>, String>,
) -> Result<Reloaded, String> {
    let mut warnings = Vec::new();
    let (mut sources, mut new) = options.sources.reread(read, &mut warnings).map_err(|error| error.to_string())?;
    let mut errors = ErrorList::default();
    sources.take_errors().iter().for_each(|error| errors.add(error.to_string()));
    let more =
        sources.file().and_then(|_| errors.check(users::prepare(&mut new, read).map_err(|why| sources.explain(&why))));
    let more = errors.finish(more.unwrap_or_default())?;
    let keys = options.sources.needing_restart(&sources).join(", ");
    let mut reloaded = Reloaded::default();
    if let Some(path) = sources.file() {
        warnings.extend(more.iter().map(|warning| sources.explain(warning)));
        // The other settings stay as they are, so the namespaces must be valid and safe with those too.
        let mut next = internal::Config { namespaces: new.namespaces, schedules: new.schedules, ..running };
        users::prepare(&mut next, read).map_err(|why| {
            format!("the namespaces need a restart, because the running settings differ: {}", sources.explain(&why))
        })?;
        let json = next.namespaces.json.as_deref().unwrap_or("{}");
        let bridge = next.bridge.as_ref().map(BridgeSettings::system);
        let namespaces = Reload::parse_namespaces(Ok(json.as_bytes()), &next).for_bridge(bridge).with_schedules(&next);
        reloaded.events.extend(warnings.into_iter().map(|why| LogEvent(Event::ConfigDoubtful { why })));
        reloaded
            .events
            .extend([namespaces.event(), LogEvent(Event::ConfigReloaded { path: path.display().to_string() })]);
        reloaded.namespaces = Some(namespaces);
    }
    if !keys.is_empty() {
        reloaded.events.push(LogEvent(Event::ConfigNeedsRestart { keys }));
    }
    Ok(reloaded)
}
