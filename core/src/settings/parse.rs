//! Parses the command line and the environment.
//!
//! A flag wins over a variable, the variable's own name over its other spellings, the last flag over those before it. An
//! empty value counts as not set. Rule guarded: no error or warning repeats a value that may be a token.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::sync::Arc;

use super::commands::Subcommand;
use super::error::ConfigError;
use super::expansion::Environment;
use super::file::{SYNONYMS, Scope};
use super::secret_file::ReadFile;
use super::sources::{Sources, Texts};
use super::table;
use super::variable::Variable;
use super::{Config, HostFacts};
use crate::base::spelling::nearest;
use crate::base::text::{self, is_same_name, shorten};

/// What the command line asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Run a node. This is the default.
    Serve,
    /// Print the help and exit.
    Help,
    /// Print the version and exit.
    Version,
    /// Run a command with the arguments after its name.
    Client(Subcommand, Vec<String>),
}

impl Command {
    /// Whether it only prints text, which needs no configuration.
    fn prints_text(&self) -> bool {
        match self {
            Command::Help | Command::Version => true,
            Command::Client(command, arguments) => !command.uses_settings() || asks_for_help(arguments),
            Command::Serve => false,
        }
    }
}

fn asks_for_help(arguments: &[String]) -> bool {
    matches!(arguments, [only] if only == "--help" || only == "-h")
}

/// The result of parsing.
#[derive(Clone, Debug)]
pub(crate) struct Invocation {
    pub(crate) command: Command,
    /// The defaults if the command only prints text.
    pub(crate) config: Config,
    pub(crate) sources: Sources,
    /// Lines for the log.
    pub(crate) warnings: Vec<String>,
}

impl Invocation {
    fn valid(mut self) -> Result<Self, ConfigError> {
        self.sources.take_errors().into_iter().next().map_or(Ok(self), Err)
    }
}

/// Like [`load`], for a host that reads no files.
pub(crate) fn parse(
    args: impl IntoIterator<Item = OsString>,
    env: impl IntoIterator<Item = (OsString, OsString)>,
    host: &HostFacts,
) -> Result<Invocation, ConfigError> {
    load(args, env, host, &|_, _| Err("this program does not read settings from files".to_owned()))
}

/// Parses the arguments, without the program's name, the environment, and the configuration and secret files that they name.
/// It fails with the first error.
pub(crate) fn load(
    args: impl IntoIterator<Item = OsString>,
    env: impl IntoIterator<Item = (OsString, OsString)>,
    host: &HostFacts,
    read: ReadFile<'_>,
) -> Result<Invocation, ConfigError> {
    load_with_errors(args, env, host, read)?.valid()
}

/// Like [`load`], but it continues after an error in a setting, which [`Sources::take_errors`] returns.
pub(crate) fn load_with_errors(
    args: impl IntoIterator<Item = OsString>,
    env: impl IntoIterator<Item = (OsString, OsString)>,
    host: &HostFacts,
    read: ReadFile<'_>,
) -> Result<Invocation, ConfigError> {
    let mut flags = Texts::new();
    let command = read_args(texts_of(args)?, &mut flags)?;
    let mut warnings = Vec::new();
    if matches!(command, Command::Client(Subcommand::Init, _)) && !flags.is_empty() {
        return Err(ConfigError::Conflict("init takes no settings. Run it first, and then edit wrs.toml.".to_owned()));
    }
    if matches!(command, Command::Client(Subcommand::TestServer, _)) && !flags.is_empty() {
        return Err(ConfigError::Conflict("test-server takes no settings. Put its own flags after it.".to_owned()));
    }
    if command.prints_text() {
        return Ok(Invocation { command, config: Config::default(), sources: Sources::default(), warnings });
    }
    let environment: Environment = env.into_iter().collect();
    let variables = read_env(&environment, &mut warnings)?;
    let mut sources = Sources::read(flags, variables, Arc::new(environment), *host, Scope::All, read, &mut warnings)?;
    for warning in sources.expanded().filter(|name| our_name(name.as_ref()).is_some()).map(unknown_variable) {
        warnings.retain(|other| *other != warning);
    }
    let config = sources.config(&mut warnings);
    if matches!(command, Command::Serve | Command::Client(Subcommand::Check, _)) {
        sources.check_exposure(&config);
    }
    Ok(Invocation { command, config, sources, warnings })
}

/// Like [`load`], for `wrs test-server`. All settings come from `flags`, except for those that it takes from the
/// configuration file. The environment is used only to expand those.
pub(crate) fn load_test_server(
    flags: Vec<String>,
    env: impl IntoIterator<Item = (OsString, OsString)>,
    host: &HostFacts,
    read: ReadFile<'_>,
) -> Result<Invocation, ConfigError> {
    let mut texts = Texts::new();
    let command = read_args(flags, &mut texts)?;
    let mut warnings = Vec::new();
    let environment = Arc::new(env.into_iter().collect());
    let mut sources = Sources::read(texts, Texts::new(), environment, *host, Scope::TestServer, read, &mut warnings)?;
    let config = sources.config(&mut warnings);
    Invocation { command, config, sources, warnings }.valid()
}

impl ConfigError {
    /// The message for a user who typed `args` (without the program's name). Unlike `Display`, it names the flag that has set an
    /// invalid value, and quotes an unknown command unless that argument could be a token.
    pub fn message(&self, args: impl IntoIterator<Item = OsString>) -> String {
        let ConfigError::Value { name, .. } = self else { return self.quoting_command(args) };
        let message = self.to_string();
        flag_for(name, args).map(|flag| message.replacen(name, &flag, 1)).unwrap_or(message)
    }
}

/// The flag of a variable, if the arguments set it.
fn flag_for(name: &str, args: impl IntoIterator<Item = OsString>) -> Option<String> {
    let mut flags = Texts::new();
    read_args(texts_of(args).ok()?, &mut flags).ok()?;
    table::row(name).filter(|row| flags.contains_key(row.name)).map(Variable::flag)
}

/// The arguments as texts. One that is none is named by the flag that it belongs to, or by its place.
fn texts_of(args: impl IntoIterator<Item = OsString>) -> Result<Vec<String>, ConfigError> {
    let mut texts: Vec<String> = Vec::new();
    for arg in args {
        let text = arg.into_string().map_err(|bytes| {
            let own = read_flag(&bytes.to_string_lossy());
            let before = texts.last().and_then(|last| read_flag(last).ok()).filter(|(_, given)| given.is_none());
            let name = match own.ok().or(before) {
                Some((row, _)) => format!("the value of {}", row.flag()),
                None => format!("argument {}", texts.len() + 1),
            };
            ConfigError::NotText { name }
        })?;
        texts.push(text);
    }
    Ok(texts)
}

/// Reads flags into `texts` up to a client command, whose arguments are its own.
fn read_args(args: Vec<String>, texts: &mut Texts) -> Result<Command, ConfigError> {
    let mut args = args.into_iter().zip(1..).peekable();
    // `serve` or `check`, which take the settings' flags on either side.
    let mut node_command: Option<Command> = None;
    let mut flag_before: Option<&Variable> = None;
    while let Some((arg, position)) = args.next() {
        match arg.as_str() {
            // What a shell makes of "$OPTIONS" when there are none.
            "" => {}
            "--help" | "-h" => {
                return Ok(match node_command {
                    Some(Command::Client(command, _)) => Command::Client(command, vec![arg]),
                    _ => Command::Help,
                });
            }
            "--version" | "-V" => return Ok(Command::Version),
            flag if flag.starts_with('-') => {
                let (row, given) = read_flag(flag)?;
                let takes_next = |(next, _): &(String, usize)| match row.is_switch() {
                    true => next.is_empty() || text::switch(next).is_some(),
                    false => !next.starts_with("--"),
                };
                let text = match given.or_else(|| args.next_if(takes_next).map(|(text, _)| text)) {
                    Some(text) => text,
                    None if row.is_switch() => "true".to_owned(),
                    None => return Err(ConfigError::MissingValue { flag: shorten(flag) }),
                };
                keep(texts, row, &text);
                flag_before = Some(row);
                continue;
            }
            name if name.ends_with(".toml") => {
                return Err(ConfigError::Conflict(format!(
                    "Unexpected argument {position}: put --config before the file."
                )));
            }
            name if node_command.is_some() => return Err(no_command(name, position, flag_before)),
            name if is_same_name(name, "serve") => node_command = Some(Command::Serve),
            name if is_same_name(name, "help") => {
                return help_of(args.next().map(|(name, _)| name), position + 1);
            }
            name if is_same_name(name, "version") => return Ok(Command::Version),
            name => match Subcommand::named(name) {
                Some(Subcommand::Check) => node_command = Some(Command::Client(Subcommand::Check, Vec::new())),
                Some(command) if command.uses_settings() => {
                    return Ok(Command::Client(command, take_config(args.map(|(arg, _)| arg), texts)?));
                }
                Some(command) => return Ok(Command::Client(command, args.map(|(arg, _)| arg).collect())),
                None => return Err(no_command(name, position, flag_before)),
            },
        }
        flag_before = None;
    }
    Ok(node_command.unwrap_or(Command::Serve))
}

/// Moves `--config` from a client command's arguments into `texts`, and returns the other arguments.
fn take_config(mut args: impl Iterator<Item = String>, texts: &mut Texts) -> Result<Vec<String>, ConfigError> {
    let mut rest = Vec::new();
    while let Some(arg) = args.next() {
        match read_flag(&arg) {
            _ if arg == "--" => rest.extend(std::iter::once(arg).chain(args.by_ref())),
            Ok((row, given)) if row.name == table::CONFIG => {
                let path = given.or_else(|| args.next()).ok_or(ConfigError::MissingValue { flag: row.flag() })?;
                keep(texts, row, &path);
            }
            _ => rest.push(arg),
        }
    }
    Ok(rest)
}

/// What to say of an argument that is no command: it may be misspelt, or belong to the flag before it.
fn no_command(name: &str, position: usize, flag_before: Option<&Variable>) -> ConfigError {
    match (unknown_command(name, position), flag_before) {
        (ConfigError::UnknownCommand { meant: None, .. }, Some(row)) => {
            let takes =
                if row.is_switch() { "true or false" } else { "one value (quote a value that contains spaces)" };
            ConfigError::Stray { position, flag: row.flag(), takes }
        }
        (unknown, _) => unknown,
    }
}

/// Keeps a text for its variable, unless there is no value in it.
fn keep(texts: &mut Texts, row: &Variable, text: &str) {
    if !text::value(text).is_empty() {
        texts.insert(row.name, text.to_owned());
    }
}

/// `help`, or `help COMMAND`: the command itself knows.
fn help_of(name: Option<String>, position: usize) -> Result<Command, ConfigError> {
    match name.as_deref() {
        None | Some("serve" | "help" | "version") => Ok(Command::Help),
        Some(flag) if flag.starts_with('-') => Ok(Command::Help),
        Some(name) => match Subcommand::named(name) {
            Some(Subcommand::Settings) => Ok(Command::Client(Subcommand::Settings, Vec::new())),
            Some(command) => Ok(Command::Client(command, vec!["--help".to_owned()])),
            None => Err(unknown_command(name, position)),
        },
    }
}

fn unknown_command(name: &str, position: usize) -> ConfigError {
    let known = Subcommand::TABLE.iter().flat_map(|&(command, known, _)| command.alias().into_iter().chain([known]));
    let known = known.chain(["serve", "help", "version"]).map(str::to_owned);
    ConfigError::UnknownCommand { position, meant: nearest(name, known) }
}

/// The row of a flag, and the value that is written into the same argument: `--flag=value`, `-fvalue`, `-f=value`.
fn read_flag(arg: &str) -> Result<(&'static Variable, Option<String>), ConfigError> {
    let (flag, value) = match arg.split_once('=') {
        Some((flag, value)) => (flag, Some(value.to_owned())),
        None => (arg, None),
    };
    let is_long = |flag: &str| flag.starts_with("--");
    let is = |known: &str, flag: &str| known == flag || (is_long(known) && is_long(flag) && is_same_name(known, flag));
    let row_of = |flag: &str| table::rows().find(|row| row.all_flags().any(|known| is(&known, flag)));
    if let Some(row) = row_of(flag) {
        return Ok((row, value));
    }
    // -p8080: the second character of an argument is at a character's edge only if it is ASCII, as all short flags are.
    let short = arg.split_at_checked(2).filter(|_| !arg.starts_with("--"));
    if let Some((flag, value)) = short
        && let Some(row) = row_of(flag).filter(|row| !row.is_switch())
    {
        return Ok((row, Some(value.to_owned())));
    }
    // What follows an unknown short flag may be a value, and a value may be a token.
    let shown = short.map_or(flag, |(flag, _)| flag);
    let known = table::rows().flat_map(Variable::all_flags).chain(["--help".to_owned(), "--version".to_owned()]);
    let translated = SYNONYMS.iter().fold(flag.to_owned(), |flag, (other, own)| flag.replace(other, own));
    let meant = nearest(&translated, known.filter(|known| known.starts_with("--")));
    Err(ConfigError::UnknownFlag { flag: shorten(shown), meant })
}

/// The variables of the test servers, which are no settings.
const TEST_VARIABLES: [&str; 5] =
    ["WRS_BIN", "WRS_TEST_OUTBOX", "WRS_TEST_API_TOKEN", "WRS_TEST_JWT_SECRET", "WRS_TEST_AUTHORIZE_SECRET"];

/// The texts of the environment; what begins with `WRS_` and is no variable is a warning.
fn read_env(env: &Environment, warnings: &mut Vec<String>) -> Result<Texts, ConfigError> {
    // Sorted, so that warnings come in one order whatever the environment's.
    let ours: BTreeMap<String, &OsString> =
        env.iter().filter_map(|(name, value)| Some((our_name(name)?, value))).collect();
    let mut texts = Texts::new();
    // A variable's own name comes first: it wins over its other spellings.
    for own in [true, false] {
        for (name, value) in &ours {
            let row = table::rows().find(|row| row.is_named(name));
            if row.is_some_and(|row| row.name == name) != own {
                continue;
            }
            match (row, value.to_str()) {
                (Some(_), None) => return Err(ConfigError::NotText { name: shorten(name) }),
                (Some(row), Some(text)) => match texts.get(row.name) {
                    None => keep(&mut texts, row, text),
                    Some(taken) if text::value(taken) != text::value(text) && !text::value(text).is_empty() => {
                        warnings.push(format!("{} is ignored because {} is also set", shorten(name), row.name));
                    }
                    Some(_) => {}
                },
                (None, _) if TEST_VARIABLES.contains(&name.as_str()) => {}
                (None, _) if value.is_empty() || is_service_link(name, &value.to_string_lossy()) => {}
                (None, _) => warnings.push(unknown_variable(name)),
            }
        }
    }
    Ok(texts)
}

/// A name that begins with `WRS_`, in whatever case.
fn our_name(name: &OsStr) -> Option<String> {
    let name = name.to_string_lossy();
    let prefix = name.get(.."WRS_".len())?;
    prefix.replace('-', "_").eq_ignore_ascii_case("WRS_").then(|| name.into_owned())
}

fn unknown_variable(name: &str) -> String {
    let known = table::rows().map(|row| row.name.to_owned());
    match nearest(name, known) {
        Some(meant) => format!("unknown variable {:?}; did you mean {meant}?", shorten(name)),
        None => format!("unknown variable {:?}", shorten(name)),
    }
}

/// Whether Kubernetes put the variable there, which it does for every service of a namespace: a service named `wrs` or
/// `wrs-x` is no mistake of the operator's.
fn is_service_link(name: &str, text: &str) -> bool {
    let after_port = name.split_once("_PORT_").map(|(_, rest)| rest);
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.ends_with("_PORT") && text.contains("://"))
        || after_port.is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}

#[cfg(test)]
#[path = "parse_tests.rs"]
mod tests;
