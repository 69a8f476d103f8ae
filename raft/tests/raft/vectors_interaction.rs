//! etcd's 28 interaction transcripts, 558 commands, replayed line by line.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, clippy::print_stdout)]

use crate::common::datadriven::scripts;
use crate::common::transcript::{Command, World};

/// Whether etcd's logger has written the line. Its wording is no part of the protocol.
fn is_logged(line: &str) -> bool {
    matches!(line.split_whitespace().next(), Some("DEBUG" | "INFO" | "WARN" | "ERROR"))
}

#[test]
#[ignore = "needs etcd's test vectors: scripts/test-long"]
fn interaction_28_transcripts() {
    let only = std::env::var("WRS_TRANSCRIPT").ok();
    let (mut failed, mut passed, mut commands) = (Vec::new(), 0, 0);
    for script in scripts("testdata") {
        if only.as_ref().is_some_and(|only| !script.name.starts_with(only.as_str())) {
            continue;
        }
        let mut world = World::default();
        let mut broken = None;
        for case in &script.cases {
            let command = Command::parse(&case.command, &case.input);
            let run = std::panic::AssertUnwindSafe(|| world.run(&command));
            let got = std::panic::catch_unwind(run).unwrap_or_else(|_| vec!["panicked".to_owned()]);
            let want: Vec<&str> = case.expected.iter().map(String::as_str).filter(|line| !is_logged(line)).collect();
            let want = if want.is_empty() { vec!["ok"] } else { want };
            if got != want {
                broken = Some(format!("{case}\n--- want\n{}\n--- got\n{}", want.join("\n"), got.join("\n")));
                break;
            }
            commands += 1;
        }
        match broken {
            Some(text) => failed.push(text),
            None => passed += 1,
        }
    }
    println!("interaction: {passed} transcripts of 28, {commands} commands of 558");
    assert!(failed.is_empty(), "{} transcripts differ:\n{}", failed.len(), failed.join("\n\n"));
    if only.is_none() {
        assert_eq!((passed, commands), (28, 558));
    }
}
