//! `compression`: the size of messages that wrs has compressed, compared with zlib level 6. See `docs/performance.md`.
#![allow(clippy::print_stdout, reason = "the table is the program's output")]

use bytes::BytesMut;
use flate2::Compression;
use flate2::write::DeflateEncoder;
use std::io::{self, Write};
use std::process::ExitCode;
use wrs_benches::arguments::{Arguments, end};
use wrs_benches::payload;
use wrs_core::wire::deflate::{Deflate, Window};
use wrs_core::wire::frame::OpCode;

/// Sizes of the generated messages, in bytes.
const SIZES: [usize; 5] = [64, 256, 1024, 4096, 16_384];
/// The trailer of a flush, which is not sent (RFC 7692 section 7.2.1).
const FLUSH_BYTES: usize = 4;

fn main() -> ExitCode {
    end(run().map(|()| true))
}

fn run() -> Result<(), String> {
    let arguments = Arguments::parse(std::env::args().skip(1), &["file"])?;
    let mut inputs = arguments.all("file").map(read).collect::<Result<Vec<_>, _>>()?;
    if inputs.is_empty() {
        inputs.extend(SIZES.map(|size| ("generated JSON".to_owned(), payload::pool(size))));
    }
    println!("| messages | mean bytes | wrs | zlib-rs level 6 | wrs ÷ level 6 | level 6 with context takeover |");
    println!("|---|---|---|---|---|---|");
    for (name, messages) in inputs {
        let totals = totals(&messages).map_err(|error| format!("{name}: {error}"))?;
        let [plain, wrs, zlib, takeover] = totals.map(|total| total as f64 / messages.len() as f64);
        println!("| {name} | {plain:.0} | {wrs:.0} | {zlib:.0} | {:.2} | {takeover:.0} |", wrs / zlib);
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

/// Total payload bytes: uncompressed, from wrs, at level 6, and at level 6 with one context for all messages.
fn totals(messages: &[String]) -> io::Result<[usize; 4]> {
    let encoder = || DeflateEncoder::new(Vec::new(), Compression::new(6));
    let (mut deflate, mut shared) = (Deflate::new(), encoder());
    let (mut plain, mut wrs, mut zlib, mut takeover) = (0, 0, 0, 0);
    for message in messages.iter().map(String::as_bytes) {
        plain += message.len();
        wrs += wrs_size(&mut deflate, message);
        // Like wrs, a sender without a context can send the original when that is shorter.
        zlib += zlib_size(&mut encoder(), message)?.min(message.len());
        takeover += zlib_size(&mut shared, message)?;
    }
    Ok([plain, wrs, zlib, takeover])
}

fn wrs_size(deflate: &mut Deflate, message: &[u8]) -> usize {
    let mut frame = BytesMut::new();
    deflate.encode(&mut frame, OpCode::Text, Window::MAX, message);
    let header = match frame.get(1) {
        Some(127) => 10,
        Some(126) => 4,
        _ => 2,
    };
    frame.len() - header
}

fn zlib_size(encoder: &mut DeflateEncoder<Vec<u8>>, message: &[u8]) -> io::Result<usize> {
    encoder.write_all(message)?;
    encoder.flush()?;
    Ok(std::mem::take(encoder.get_mut()).len().saturating_sub(FLUSH_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_exclude_frame_headers_and_never_exceed_the_original() {
        assert_eq!(totals(&["abc".to_owned()]).unwrap()[..3], [3, 3, 3]);
    }

    #[test]
    fn only_context_takeover_benefits_from_a_repeated_message() {
        let message = payload::pool(1024).swap_remove(0);
        let once = totals(std::slice::from_ref(&message)).unwrap();
        let twice = totals(&[message.clone(), message]).unwrap();
        assert_eq!(twice[..3], [2 * once[0], 2 * once[1], 2 * once[2]]);
        assert!(twice[3] < once[3] + 50, "{once:?} {twice:?}");
    }
}
