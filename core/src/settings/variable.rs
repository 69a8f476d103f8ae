//! A row of the table of settings, and the spellings that are derived from its name.

use super::draft::Draft;
use super::value::Parsed;
use crate::base::text::is_same_name;

/// One row.
#[derive(Debug)]
pub(super) struct Variable {
    /// The environment variable. `WRS_MAX_BODY_SIZE` gives the flag `--max-body-size`.
    pub name: &'static str,
    /// Other spellings of the variable, which give flags likewise.
    pub aliases: &'static [&'static str],
    /// Further flags, with their hyphens.
    pub flags: &'static [&'static str],
    /// What stands for the value in `--help`; empty for `true|false`, which a flag may leave out.
    pub placeholder: &'static str,
    /// The default, as text for `--help`.
    pub default: &'static str,
    /// What it is for, in whole sentences. Shell completions show only the first.
    pub meaning: &'static str,
    /// Whether the value is never shown.
    pub secret: bool,
    /// Whether `set` gets the text as it was written, with what stands around the value.
    pub verbatim: bool,
    /// What the configuration file may have in place of a single value.
    pub shape: Shape,
    /// The secret whose file this variable names.
    pub file_of: Option<&'static str>,
    /// Reads a text into the draft.
    pub set: fn(&mut Draft, &str) -> Parsed<()>,
}

/// How a TOML array or table becomes the text of a variable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Shape {
    /// Neither is allowed.
    Single,
    /// The items of an array are joined with `separator`. An array without items stands for `empty`.
    List { separator: &'static str, empty: &'static str },
    /// Both are converted to JSON.
    Json,
}

impl Variable {
    pub(super) const fn flags(mut self, flags: &'static [&'static str]) -> Self {
        self.flags = flags;
        self
    }

    pub(super) const fn aliases(mut self, aliases: &'static [&'static str]) -> Self {
        self.aliases = aliases;
        self
    }

    pub(super) const fn secret(mut self) -> Self {
        self.secret = true;
        self
    }

    pub(super) const fn verbatim(mut self) -> Self {
        self.verbatim = true;
        self
    }

    pub(super) const fn shape(mut self, shape: Shape) -> Self {
        self.shape = shape;
        self
    }

    /// Whether `text` is a path, and not JSON or a URL in its place.
    pub(super) fn is_path(&self, text: &str) -> bool {
        let is_other = self.placeholder != "PATH" && (text.starts_with(['{', '[', '-']) || text.contains("://"));
        self.placeholder.ends_with("PATH") && !is_other
    }

    /// The key in the configuration file.
    pub(super) fn key(&self) -> String {
        self.flag().split_off("--".len())
    }

    /// Whether `key` is one of its long flags, without the dashes.
    pub(super) fn has_key(&self, key: &str) -> bool {
        self.all_flags().any(|flag| flag.starts_with("--") && is_same_name(&flag, key))
    }

    /// Whether a flag may stand without a value.
    pub(super) fn is_switch(&self) -> bool {
        self.placeholder.is_empty()
    }

    /// Every flag: those of the table, then those that its names give.
    pub(super) fn all_flags(&self) -> impl Iterator<Item = String> {
        let derived = std::iter::once(&self.name).chain(self.aliases).map(|name| derived_flag(name));
        self.flags.iter().map(|flag| (*flag).to_owned()).chain(derived)
    }

    /// The flag that errors name.
    pub(super) fn flag(&self) -> String {
        derived_flag(self.name)
    }

    /// Whether `name` is a spelling of this variable.
    pub(super) fn is_named(&self, name: &str) -> bool {
        std::iter::once(&self.name).chain(self.aliases).any(|known| is_same_name(known, name))
    }
}

/// `WRS_MAX_BODY_SIZE` → `--max-body-size`.
pub(super) fn derived_flag(name: &str) -> String {
    format!("--{}", name.trim_start_matches("WRS_").to_ascii_lowercase().replace('_', "-"))
}

/// A row whose value has the shape of `placeholder`.
pub(super) const fn value(
    name: &'static str,
    placeholder: &'static str,
    default: &'static str,
    meaning: &'static str,
    set: fn(&mut Draft, &str) -> Parsed<()>,
) -> Variable {
    Variable {
        name,
        aliases: &[],
        flags: &[],
        placeholder,
        default,
        meaning,
        secret: false,
        verbatim: false,
        shape: Shape::Single,
        file_of: None,
        set,
    }
}

/// A row that is true or false, and false by default.
pub(super) const fn switch(
    name: &'static str,
    meaning: &'static str,
    set: fn(&mut Draft, &str) -> Parsed<()>,
) -> Variable {
    value(name, "", "false", meaning, set)
}
