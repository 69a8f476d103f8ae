//! Reads etcd's test vectors from a checkout of `etcd-io/raft`. They are not part of this repository.
//!
//! In their `datadriven` format, a case is a command, its input, a line `----`, and the expected output up to the next empty line.

use std::fmt;
use std::path::{Path, PathBuf};

pub(crate) struct Script {
    pub name: String,
    pub cases: Vec<Case>,
}

pub(crate) struct Case {
    /// The file name and line number.
    place: String,
    pub command: String,
    pub input: String,
    pub expected: Vec<String>,
}

impl Case {
    /// The first word of the command.
    pub(crate) fn verb(&self) -> &str {
        self.command.split(' ').next().unwrap()
    }

    /// The values of an argument of the form `key=value` or `key=(one, two)`. Empty if it is absent.
    pub(crate) fn values(&self, key: &str) -> Vec<&str> {
        let Some((_, rest)) = self.command.split_once(&format!(" {key}=")) else { return Vec::new() };
        let list = rest.strip_prefix('(').map_or_else(|| rest.split(' ').next(), |list| list.split(')').next());
        list.unwrap().split(',').map(str::trim).collect()
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.place, self.command)
    }
}

/// Reads every file in a folder of the checkout, in the order of their names.
pub(crate) fn scripts(folder: &str) -> Vec<Script> {
    const HINT: &str = "set WRS_VECTORS to the absolute path of a checkout of etcd-io/raft";
    let checkout = std::env::var_os("WRS_VECTORS").unwrap_or_else(|| panic!("no vectors: {HINT}"));
    let folder = Path::new(&checkout).join(folder);
    assert!(folder.is_dir(), "no vectors at {}: {HINT}", folder.display());
    let mut paths: Vec<PathBuf> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| read(path)).collect()
}

fn read(path: &Path) -> Script {
    let name = path.file_name().unwrap().to_string_lossy().into_owned();
    let text = std::fs::read_to_string(path).unwrap();
    let mut lines = text.lines().zip(1..);
    let mut cases = Vec::new();
    while let Some((command, number)) = lines.find(|(line, _)| !line.trim().is_empty() && !line.starts_with('#')) {
        let mut until = |end: &str| -> Vec<String> {
            lines.by_ref().map(|(line, _)| line.to_owned()).take_while(|line| line.trim() != end).collect()
        };
        let (input, expected) = (until("----").join("\n"), until(""));
        cases.push(Case { place: format!("{name}:{number}"), command: command.to_owned(), input, expected });
    }
    Script { name, cases }
}
