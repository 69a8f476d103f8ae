//! Merges the flags, the environment and the configuration file, and remembers where each value came from.
//!
//! A flag overrides a variable, which overrides the file. A secret and the path of its file count as one setting, and only the file
//! that takes effect is read.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::draft::{Draft, check_exposure};
use super::error::ConfigError;
use super::expansion::{Environment, Expansion};
use super::file::Scope;
use super::invalid::InvalidSettings;
use super::redaction::{Expanded, redact};
use super::secret_file::{CONFIG_BYTES_MAX, ReadFile, read_secret, read_text};
use super::table;
use super::toml_json::KeyLines;
use super::variable::Variable;
use super::{Config, HostFacts, file};
use crate::base::boxed_map::BoxedMap;
use crate::base::text::{self, shorten};

/// The texts of flags or variables, by the variable's name. None is empty.
pub(super) type Texts = BoxedMap<&'static str, String>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    File { line: usize },
    Variable,
    Flag,
}

/// The text of one setting.
#[derive(Clone)]
struct Given {
    /// The row that was set. For a secret, it may be that of its file.
    row: &'static Variable,
    text: String,
    /// The text as the configuration file has it, if it refers to variables.
    written: Option<String>,
    source: Source,
    /// The file that `text` was read from.
    secret_file: Option<String>,
    lines: Option<Arc<KeyLines>>,
}

/// The settings that are set, each with its source.
#[derive(Clone, Default)]
pub(crate) struct Sources {
    flags: Texts,
    variables: Texts,
    environment: Arc<Environment>,
    host: HostFacts,
    file: Option<PathBuf>,
    scope: Scope,
    /// Whether the file has no settings.
    is_file_empty: bool,
    /// The variables that the file refers to.
    expanded: BTreeSet<String>,
    given: BoxedMap<&'static str, Given>,
    /// What is wrong with the settings so far.
    errors: Vec<ConfigError>,
    invalid: InvalidSettings,
}

/// Shows no values, because some are secrets.
impl fmt::Debug for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.given.keys()).finish()
    }
}

impl Sources {
    /// Reads the configuration file and the secret files, and merges them with the flags and variables. It fails only if the
    /// configuration file is unreadable or not TOML. [`Sources::take_errors`] returns the other errors.
    pub(super) fn read(
        flags: Texts,
        variables: Texts,
        environment: Arc<Environment>,
        host: HostFacts,
        scope: Scope,
        read: ReadFile<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<Self, ConfigError> {
        let file = flags.get(table::CONFIG).or(variables.get(table::CONFIG)).map(|path| text::value(path).into());
        let mut sources = Sources { file, scope, environment, host, ..Sources::default() };
        sources.add_file(read, warnings).map_err(ConfigError::Conflict)?;
        if scope == Scope::TestServer && !sources.given.contains_key(table::NAMESPACES) {
            warnings.push(format!("{} contains no namespaces", sources.file_name()));
        } else if sources.is_file_empty {
            warnings.push(format!("{} contains no settings", sources.file_name()));
        }
        sources.add(&variables, Source::Variable, warnings);
        sources.add(&flags, Source::Flag, warnings);
        sources.read_secrets(read);
        warnings
            .extend(sources.given.values().filter_map(|given| given.lines.as_deref()).flat_map(KeyLines::misplaced));
        Ok(Sources { flags, variables, ..sources })
    }

    /// Reads the files again, with the same flags and variables. [`Sources::take_errors`] returns the errors in their settings.
    pub(crate) fn reread(&self, read: ReadFile<'_>, warnings: &mut Vec<String>) -> Result<(Self, Config), ConfigError> {
        let (flags, variables) = (self.flags.clone(), self.variables.clone());
        let mut sources =
            Sources::read(flags, variables, self.environment.clone(), self.host, self.scope, read, warnings)?;
        // A file is empty while an editor or a template writes it, and after that has failed.
        if sources.is_file_empty && !sources.given.contains_key(table::NAMESPACES) {
            return Err(ConfigError::Conflict(format!(
                "{} contains no settings; to remove all namespaces, write the line [namespaces]",
                sources.file_name()
            )));
        }
        let config = sources.config(warnings);
        Ok((sources, config))
    }

    pub(crate) fn take_errors(&mut self) -> Vec<ConfigError> {
        std::mem::take(&mut self.errors)
    }

    fn refuse(&mut self, row: &Variable, error: ConfigError) {
        self.invalid.add(row.file_of.unwrap_or(row.name));
        self.errors.push(error);
    }

    /// Adds the errors of a node that would be open by accident.
    pub(super) fn check_exposure(&mut self, config: &Config) {
        for why in check_exposure(config).iter().filter(|why| !self.invalid.cause(why)) {
            self.errors.push(ConfigError::Conflict(self.explain_one(why)));
        }
    }

    /// The variables that the configuration file refers to.
    pub(super) fn expanded(&self) -> impl Iterator<Item = &str> {
        self.expanded.iter().map(String::as_str)
    }

    fn add_file(&mut self, read: ReadFile<'_>, warnings: &mut Vec<String>) -> Result<(), String> {
        let Some(path) = &self.file else { return Ok(()) };
        let content = read_text(path, CONFIG_BYTES_MAX, read).map_err(|why| format!("{}: {why}", self.file_name()))?;
        let mut expansion = Expansion::new(&self.environment);
        let entries = file::parse(path, &content, self.scope, &mut expansion, warnings, &mut |row, why| {
            row.into_iter().for_each(|row| self.invalid.add(row.file_of.unwrap_or(row.name)));
            self.errors.push(ConfigError::Conflict(why));
        })?;
        self.is_file_empty = entries.is_empty() && self.errors.is_empty();
        self.expanded = expansion.into_used();
        for file::Entry { row, text, written, line, lines } in entries {
            let given = Given { row, text, written, source: Source::File { line }, secret_file: None, lines };
            self.given.insert(row.file_of.unwrap_or(row.name), given);
        }
        Ok(())
    }

    fn add(&mut self, texts: &Texts, source: Source, warnings: &mut Vec<String>) {
        for (row, text) in table::rows().filter_map(|row| Some((row, texts.get(row.name)?.clone()))) {
            // A wrapper script may have read the file into the secret's own variable.
            if let Some(secret) = row.file_of.filter(|secret| texts.contains_key(secret)) {
                warnings.push(format!("{} is ignored because {secret} is also set", row.name));
            } else {
                let given = Given { row, text, written: None, source, secret_file: None, lines: None };
                self.given.insert(row.file_of.unwrap_or(row.name), given);
            }
        }
    }

    /// Client commands read `@path` as a file, so users expect the same of a secret.
    fn literal_path_error(&self, given: &Given, read: ReadFile<'_>) -> Option<String> {
        let (file_row, path) = (table::file_row(given.row)?, text::value(&given.text).strip_prefix('@')?);
        let path = match &self.file {
            Some(file) if given.is_in_file() => file::beside(file, path).ok()?,
            _ => path.to_owned(),
        };
        read(Path::new(&path), 0).ok()?;
        Some(format!(
            "{} is @ and the path of a file, but that text itself would be the secret; to read the file, use {}",
            self.label(given),
            given.source.name(file_row)
        ))
    }

    /// Replaces the path of each secret's file with its content, and removes the secrets that cannot be read.
    fn read_secrets(&mut self, read: ReadFile<'_>) {
        for row in table::rows() {
            let Some(given) = self.given.remove(row.name) else { continue };
            match self.with_secret(row, given, read) {
                Ok(given) => _ = self.given.insert(row.name, given),
                Err(why) => self.refuse(row, ConfigError::Conflict(why)),
            }
        }
    }

    fn with_secret(&self, row: &'static Variable, given: Given, read: ReadFile<'_>) -> Result<Given, String> {
        if given.row.file_of.is_none() {
            return self.literal_path_error(&given, read).map_or(Ok(given), Err);
        }
        let path = text::value(&given.text).to_owned();
        // The path is not shown if it is unreadable, because it may be the secret itself in the wrong setting.
        let text = read_secret(row, Path::new(&path), read).map_err(|why| match read(Path::new(&path), 0) {
            Ok(_) => format!("{}: {path}: {why}", self.label(&given)),
            Err(_) => format!("{}: {why}", self.label(&given)),
        })?;
        Ok(Given { text, written: None, secret_file: Some(path), ..given })
    }

    /// Checks every value, and fills in the defaults. An invalid value adds an error, and leaves its default.
    pub(super) fn config(&mut self, warnings: &mut Vec<String>) -> Config {
        let mut draft = Draft::new();
        for row in table::rows() {
            let Some(given) = self.given.get(row.name) else { continue };
            let text = if row.verbatim { &given.text } else { text::value(&given.text) };
            let Err(allowed) = (row.set)(&mut draft, text) else { continue };
            let errors: Vec<_> =
                allowed.split('\n').map(|allowed| self.value_error(row, given, text, allowed.to_owned())).collect();
            errors.into_iter().for_each(|error| self.refuse(row, error));
        }
        draft.config.namespaces.is_invalid = self.invalid.contains(table::NAMESPACES);
        draft.config.namespaces.lines = self.given.get(table::NAMESPACES).and_then(|given| given.lines.clone());
        draft.config.schedules.lines = self.given.get(table::SCHEDULES).and_then(|given| given.lines.clone());
        draft.config.is_test_server = self.scope == Scope::TestServer;
        let mut more = Vec::new();
        let (config, conflicts) = draft.finish(&self.host, &mut self.invalid, &mut more);
        warnings.extend(more.iter().map(|warning| self.explain_one(warning)));
        for why in conflicts {
            self.errors.push(ConfigError::Conflict(self.explain_one(&why)));
        }
        config
    }

    fn value_error(&self, row: &Variable, given: &Given, text: &str, mut allowed: String) -> ConfigError {
        if let Some(file_row) = table::file_row(given.row).filter(|_| text.starts_with('@')) {
            allowed += &format!("; @ does not read a file, but {} does", given.source.name(file_row));
        }
        let allowed = redact(&allowed, given.expanded().as_slice());
        let (label, value) =
            (self.label(given), (!row.secret).then(|| shorten(given.written.as_deref().unwrap_or(text))));
        ConfigError::Conflict(match (&given.secret_file, value) {
            (Some(path), _) if text.contains('\n') => format!("{label}: {path}: {allowed}"),
            (Some(path), _) => format!("{label}: {path}: the secret in line 1 {allowed}"),
            (None, value) if !given.is_in_file() => return ConfigError::Value { name: row.name, value, allowed },
            (None, Some(value)) => format!("{label} = {value:?}: {allowed}"),
            (None, None) => format!("{label}: {allowed}"),
        })
    }

    /// Applies [`Sources::explain_one`] to each line, and leaves out those that follow from an invalid setting.
    pub(crate) fn explain(&self, messages: &str) -> String {
        let own = messages.lines().filter(|message| !self.invalid.cause(message));
        own.map(|message| self.explain_one(message)).collect::<Vec<_>>().join("\n")
    }

    /// Replaces each variable in a message with the flag or key by which the user has set it. A setting that is not set is named as a
    /// key if there is a file, and as a flag if the message is about another flag. The message gets the line of its first setting
    /// that is in the file, and quotes values as the file has them.
    fn explain_one(&self, message: &str) -> String {
        let is_name = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
        let is_flag = |name: &str| self.given.get(name).is_some_and(|given| given.source == Source::Flag);
        let usual_source = match self.file {
            Some(_) => Source::File { line: 0 },
            None if message.split(|c| !is_name(c)).any(is_flag) => Source::Flag,
            None => Source::Variable,
        };
        let (mut explained, mut place) = (String::new(), None);
        let mut expanded = Vec::new();
        for piece in message.split_inclusive(|c| !is_name(c)) {
            let name = piece.trim_end_matches(|c| !is_name(c));
            match (table::row(name), self.given.get(name)) {
                // This is a reference to a variable, and not the name of a setting.
                _ if explained.ends_with("${") => explained += piece,
                (Some(row), given) => {
                    expanded.extend(given.and_then(Given::expanded));
                    explained += &piece.replacen(name, &given.map_or(usual_source, |given| given.source).name(row), 1);
                    place = place.or(given.filter(|given| given.is_in_file()).map(|given| self.source_of(given)));
                }
                _ => explained += piece,
            }
        }
        let explained = redact(&explained, &expanded);
        match place.filter(|_| !message.starts_with(&format!("{}:", self.file_name()))) {
            Some(place) => format!("{place}: {explained}"),
            None => explained,
        }
    }

    /// The configuration file.
    pub(crate) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Whether any setting comes from the configuration file or a secret file.
    pub(crate) fn has_files(&self) -> bool {
        self.file.is_some() || self.given.values().any(|given| given.secret_file.is_some())
    }

    /// The keys that have another value in `newer`, and that a running node cannot change.
    pub(crate) fn needing_restart(&self, newer: &Sources) -> Vec<String> {
        let is_changed = |row: &&Variable| self.text(row) != newer.text(row);
        table::rows()
            .filter(|row| ![table::NAMESPACES, table::SCHEDULES].contains(&row.name))
            .filter(is_changed)
            .map(Variable::key)
            .collect()
    }

    /// The settings that a test server has taken, apart from the namespaces, as lines of a configuration file.
    pub(crate) fn test_settings_toml(&self) -> String {
        let line = |row: &Variable| Some(format!("{} = {}\n", row.key(), serde_json::Value::from(self.text(row)?)));
        table::rows().filter(|row| table::applies_to_tests(row)).filter_map(line).collect()
    }

    /// The value of a setting as it was written. It may be a secret.
    pub(super) fn text(&self, row: &Variable) -> Option<&str> {
        self.given.get(row.name).map(|given| text::value(&given.text))
    }

    /// Where a setting was set, such as `wrs.toml:3` or `WRS_BIND`.
    pub(super) fn source(&self, row: &Variable) -> Option<String> {
        let given = self.given.get(row.name)?;
        let secret_file = given.secret_file.as_ref().map(|path| format!(", in {path}"));
        Some(self.source_of(given) + &secret_file.unwrap_or_default())
    }

    fn source_of(&self, given: &Given) -> String {
        match given.source {
            Source::File { line } => format!("{}:{line}", self.file_name()),
            other => other.name(given.row),
        }
    }

    /// How a message about a setting starts, such as `wrs.toml:3: bind` or `WRS_BIND`.
    fn label(&self, given: &Given) -> String {
        match given.is_in_file() {
            true => format!("{}: {}", self.source_of(given), given.row.key()),
            false => self.source_of(given),
        }
    }

    fn file_name(&self) -> String {
        self.file.as_ref().map(|path| path.display().to_string().replace(char::is_control, " ")).unwrap_or_default()
    }
}

impl Given {
    fn expanded(&self) -> Option<Expanded<'_>> {
        self.written.as_deref().map(|written| Expanded { written, value: &self.text })
    }

    fn is_in_file(&self) -> bool {
        matches!(self.source, Source::File { .. })
    }
}

impl Source {
    /// The name of a setting in this source.
    fn name(self, row: &Variable) -> String {
        match self {
            Source::File { .. } => row.key(),
            Source::Variable => row.name.to_owned(),
            Source::Flag => row.flag(),
        }
    }
}
