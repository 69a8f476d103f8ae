//! `compression`: the size of messages that wrs has compressed, compared with zlib level 6.
#![allow(clippy::print_stdout, reason = "the table is the program's output")]

use std::process::ExitCode;
use wrs_benches::arguments::{Arguments, end};
use wrs_benches::compressed::{SIZES, Sizes};
use wrs_benches::payload;

fn main() -> ExitCode {
    end(run().map(|()| true))
}

fn run() -> Result<(), String> {
    let arguments = Arguments::parse(std::env::args().skip(1), &["file"])?;
    let mut inputs = arguments.all("file").map(read).collect::<Result<Vec<_>, _>>()?;
    if inputs.is_empty() {
        inputs.extend(SIZES.map(|size| ("generated JSON".to_owned(), payload::pool(size))));
    }
    let ours = "1 subscriber | ÷ level 6 | 100 subscribers | ÷ level 6";
    println!("| messages | mean bytes | zlib-rs level 6 | {ours} | level 6 with context takeover |");
    println!("|---|---|---|---|---|---|---|---|");
    for (name, messages) in inputs {
        let Sizes { plain, few, many, zlib, takeover } =
            Sizes::of(&messages).map_err(|error| format!("{name}: {error}"))?;
        let [few, many] = [few, many].map(|size| format!("{size:.0} | {:.2}", size / zlib));
        println!("| {name} | {plain:.0} | {zlib:.0} | {few} | {many} | {takeover:.0} |");
    }
    Ok(())
}

/// The messages in a file, one per line.
fn read(path: &str) -> Result<(String, Vec<String>), String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("--file {path}: {error}"))?;
    let messages: Vec<String> = text.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect();
    if messages.is_empty() {
        return Err(format!("--file {path}: no messages; expected one per line"));
    }
    Ok((path.to_owned(), messages))
}
