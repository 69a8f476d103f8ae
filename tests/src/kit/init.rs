//! The namespaces of the file that `wrs init` writes.

use serde_json::{Map, Value};

const FILE: &str = include_str!("../../../cli/src/init.toml");

/// Returns them in the form of `WRS_NAMESPACES`.
pub fn namespaces() -> Value {
    let parse = |table: &str| {
        let (name, lines) = table.split_once("]\n").unwrap();
        let fields: Vec<_> = lines.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
        // These tables differ from JSON only in how they write their keys.
        let mut json = String::new();
        let text = format!("{{ {} }}", fields.join(", "));
        let mut words = text.split(' ').peekable();
        while let Some(word) = words.next() {
            json += &if words.next_if_eq(&"=").is_some() { format!("\"{word}\":") } else { word.to_owned() };
        }
        (name.to_owned(), serde_json::from_str(&json).unwrap())
    };
    FILE.split("[namespaces.").skip(1).map(parse).collect::<Map<_, _>>().into()
}
