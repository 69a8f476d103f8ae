//! The settings as data, for `--help`, the manual and shell completions.

use super::table::{FLAG_ALIASES, TABLE, rows};
use super::variable::derived_flag;

/// The description of a setting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Setting {
    /// The setting's section, such as `Limits`.
    pub heading: &'static str,
    /// The environment variable. Its misspelled aliases are not listed.
    pub variables: Vec<&'static str>,
    /// The flags with their hyphens, the usual one first.
    pub flags: Vec<String>,
    /// The placeholder for its value, such as `PORT`. It is empty for a boolean, whose flag needs no value.
    pub placeholder: &'static str,
    /// The default, in words where it depends on the machine or on another setting.
    pub default: &'static str,
    /// The setting's purpose and unit.
    pub meaning: &'static str,
}

/// Every setting, in the order of `wrs settings`.
pub fn settings() -> impl Iterator<Item = Setting> {
    TABLE.iter().flat_map(|(heading, rows)| {
        rows.iter().map(|row| {
            let mut flags: Vec<String> = Vec::new();
            for flag in row.flags.iter().map(|flag| (*flag).to_owned()).chain([row.flag()]) {
                if !flags.contains(&flag) {
                    flags.push(flag);
                }
            }
            Setting {
                heading,
                variables: vec![row.name],
                flags,
                placeholder: row.placeholder,
                default: row.default,
                meaning: row.meaning,
            }
        })
    })
}

/// The old spellings of variables and flags that are still accepted, each with its current one.
pub(super) fn aliases() -> Vec<(String, String)> {
    let variables = rows().flat_map(|row| row.aliases.iter().map(move |alias| (*alias, row.name)));
    let with_flag =
        |(alias, name): (&str, &str)| [(alias.to_owned(), name.to_owned()), (derived_flag(alias), derived_flag(name))];
    variables.flat_map(with_flag).chain(FLAG_ALIASES.map(|(alias, flag)| (alias.into(), flag.into()))).collect()
}
