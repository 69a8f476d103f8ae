//! Checks that sibling modules have no import cycles, whether direct or indirect.
//!
//! The test reads the imports of all crates. A module includes its submodules, and a re-exported name belongs to the module
//! that defines it. Unit tests are ignored.

// A test reports what it finds by a panic.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The folders of the crates.
const CRATES: [&str; 12] = [
    "benches",
    "cli",
    "core",
    "fuzz",
    "node",
    "outbox",
    "pages",
    "raft",
    "runtime-glommio",
    "runtime-smol",
    "storage",
    "tests",
];
/// Modules whose submodules all implement one type, the simulator's `World`, and so may import each other.
const ONE_MACHINE: [&str; 2] = ["tests::sim::cluster", "tests::sim::raft"];

/// The path of a module, such as `core::broker::store`.
type Name = String;

/// Source text by module, without comments and tests.
#[derive(Default)]
struct Sources(BTreeMap<Name, String>);

impl Sources {
    /// Reads the sources of all crates in `CRATES`.
    fn of_workspace() -> Self {
        let mut sources = Sources::default();
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        for name in CRATES {
            sources.read(&root.join(name).join("src"), name);
        }
        let is_test = |name: &Name| {
            let (parent, own) = name.rsplit_once("::")?;
            let text = sources.0.get(parent)?;
            Some(["mod", "pub(crate) mod"].iter().any(|start| text.contains(&format!("#[cfg(test)]\n{start} {own};"))))
        };
        let tests = sources.0.keys().filter(|name| name.ends_with("_tests") || is_test(name) == Some(true));
        let tests: Vec<Name> = tests.cloned().collect();
        sources.0.retain(|name, _| !tests.iter().any(|test| is_inside(name, test)));
        sources
    }

    fn read(&mut self, folder: &Path, name: &str) {
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            let stem = path.file_stem().unwrap().to_str().unwrap();
            let inner = match (stem, name.strip_suffix("::bin")) {
                ("lib" | "main" | "mod", _) => name.to_owned(),
                // Each binary is a crate of its own.
                (_, Some(package)) => format!("{package}/{stem}"),
                _ => format!("{name}::{stem}"),
            };
            if path.is_dir() {
                self.read(&path, &inner);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                self.add(&inner, &fs::read_to_string(&path).unwrap());
            }
        }
    }

    fn add(&mut self, name: &str, text: &str) {
        let lines = text.lines().map(|line| line.split("//").next().unwrap().trim());
        let text = lines.filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
        let tests = text
            .match_indices("#[cfg(test)]\n")
            .find(|(at, _)| text[*at..].lines().nth(1).unwrap().ends_with("mod tests {"));
        self.0.insert(name.to_owned(), text[..tests.map_or(text.len(), |(at, _)| at)].to_owned());
    }

    /// Returns each path that the module imports or writes out in full, and whether it re-exports that path.
    fn paths(&self, name: &str) -> Vec<(String, bool)> {
        let (mut paths, mut lines) = (Vec::new(), self.0[name].lines());
        while let Some(line) = lines.next() {
            let Some((before, tree)) =
                line.split_once("use ").filter(|(before, _)| before.is_empty() || before.starts_with("pub"))
            else {
                let is_part = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
                let named = line
                    .split(|c| !is_part(c))
                    .filter(|path| path.starts_with("crate::") || path.starts_with("super::"));
                paths.extend(named.map(|path| (path.to_owned(), false)));
                continue;
            };
            let mut tree = tree.to_owned();
            while !tree.ends_with(';') {
                tree.push_str(lines.next().unwrap());
            }
            paths.extend(leaves(tree.trim_end_matches(';')).into_iter().map(|path| (path, !before.is_empty())));
        }
        paths
    }

    /// Resolves `path` as written in the module `from`. Returns the module that it leads to, and the item's name there.
    fn walk(&self, from: &str, path: &str) -> Option<(Name, String)> {
        let (first, mut rest) = path.split_once("::").unwrap_or((path, ""));
        let mut at = match first {
            "crate" => from.split("::").next()?.to_owned(),
            "self" => from.to_owned(),
            "super" => from.rsplit_once("::")?.0.to_owned(),
            _ if self.0.contains_key(&format!("{from}::{first}")) => format!("{from}::{first}"),
            _ => return None,
        };
        loop {
            let (part, after) = rest.split_once("::").unwrap_or((rest, ""));
            match part {
                "super" => at = at.rsplit_once("::")?.0.to_owned(),
                _ if self.0.contains_key(&format!("{at}::{part}")) => at = format!("{at}::{part}"),
                name => return Some((at, name.to_owned())),
            }
            rest = after;
        }
    }

    /// Maps each pair of importing and defining module to one of the paths that connect them.
    fn imports(&self) -> BTreeMap<(Name, Name), String> {
        let mut exported = BTreeMap::new();
        for name in self.0.keys() {
            for (path, _) in self.paths(name).into_iter().filter(|(_, again)| *again) {
                if let Some((of, item)) = self.walk(name, &path) {
                    exported.insert((name.clone(), item.clone()), of);
                }
            }
        }
        let mut imports = BTreeMap::new();
        for name in self.0.keys() {
            for (path, _) in self.paths(name).into_iter().filter(|(_, again)| !*again) {
                let Some((mut of, item)) = self.walk(name, &path) else { continue };
                while let Some(further) = exported.get(&(of.clone(), item.clone())).filter(|further| **further != of) {
                    of = further.clone();
                }
                imports.insert((name.clone(), of), path);
            }
        }
        imports
    }

    /// Describes the imports that are part of a cycle between sibling modules.
    fn circles(&self) -> Vec<String> {
        let mut arrows: BTreeMap<(Name, Name), String> = BTreeMap::new();
        for ((from, to), path) in self.imports() {
            let side_by_side = |from: &str, to: &str| {
                let (mut a, mut b) = (from.split("::"), to.split("::"));
                let mut room = Vec::new();
                loop {
                    match (a.next(), b.next()) {
                        (Some(a), Some(b)) if a == b => room.push(a),
                        (Some(a), Some(b)) => return Some((room.join("::"), a.to_owned(), b.to_owned())),
                        _ => return None,
                    }
                }
            };
            if let Some((room, a, b)) = side_by_side(&from, &to).filter(|(room, ..)| !ONE_MACHINE.contains(&&**room)) {
                arrows.insert((format!("{room}::{a}"), format!("{room}::{b}")), format!("{from} imports {path}"));
            }
        }
        // A module without incoming or without outgoing edges is in no cycle. Remove its edges, and repeat until nothing
        // changes.
        loop {
            let from: BTreeSet<Name> = arrows.keys().map(|(from, _)| from.clone()).collect();
            let to: BTreeSet<Name> = arrows.keys().map(|(_, to)| to.clone()).collect();
            let before = arrows.len();
            arrows.retain(|(a, b), _| to.contains(a) && from.contains(b));
            if arrows.len() == before {
                return arrows.into_values().collect();
            }
        }
    }
}

/// Whether the module `name` is `room` or one of its descendants.
fn is_inside(name: &str, room: &str) -> bool {
    name.strip_prefix(room).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// Expands a use tree into its paths: `a::{b, c::D}` becomes `a::b` and `a::c::D`.
fn leaves(tree: &str) -> Vec<String> {
    let Some((head, rest)) = tree.split_once('{') else {
        return vec![tree.split(" as ").next().unwrap().trim().to_owned()];
    };
    // A line in a string literal can look like the start of an import.
    let Some(end) = rest.rfind('}') else { return Vec::new() };
    let (mut depth, mut parts) = (0, vec![String::new()]);
    for c in rest[..end].chars() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match c {
            ',' if depth == 0 => parts.push(String::new()),
            c => parts.last_mut().unwrap().push(c),
        }
    }
    let parts = parts.iter().filter(|part| !part.trim().is_empty());
    parts.flat_map(|part| leaves(part)).map(|leaf| format!("{}{leaf}", head.trim())).collect()
}

#[test]
fn no_module_imports_what_imports_it() {
    let sources = Sources::of_workspace();
    assert!(sources.0.len() > 200 && sources.imports().len() > 500, "the sources are read");
    let circles = sources.circles();
    assert!(circles.is_empty(), "{}", circles.join("\n"));
}

#[test]
fn an_injected_import_cycle_is_found() {
    let mut sources = Sources::default();
    sources.add("a", "mod low;\nmod high;\nmod middle;\npub use middle::Thing;");
    sources.add("a::low", "use std::fmt;\n\npub struct Low;");
    sources.add("a::high", "use crate::{\n    Thing,\n    low::{self, Low},\n};");
    sources.add("a::middle", "use super::low::Low;\n\n#[cfg(test)]\nmod tests {\n    use crate::high::High;\n}");
    assert_eq!(sources.circles(), [""; 0]);
    // A cycle through a name that the crate root re-exports.
    sources.add("a::low", "use crate::Thing;");
    assert_eq!(sources.circles(), ["a::low imports crate::Thing", "a::middle imports super::low::Low"]);
    sources.add("a::low", "fn low() -> crate::high::High {}");
    assert!(sources.circles().contains(&"a::low imports crate::high::High".to_owned()), "{:?}", sources.circles());
}
