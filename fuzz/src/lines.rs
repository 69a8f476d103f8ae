//! A `lines://` listener on an `echo` channel: however the input is cut into reads, the client gets exactly its complete lines
//! back, up to the first violation.

use std::sync::OnceLock;

use wrs_core::config::{HostFacts, Options};
use wrs_core::id::ConnId;

use crate::node::{MESSAGE_BYTES_MAX, Node};

const SHARDS: u16 = 2;
const ECHO: &str = r#"{"pattern":"echo"}"#;

/// The first byte chooses the size of the reads, and the second the shard. The rest is what the client sends.
pub(crate) fn run(data: &[u8]) {
    let [read_size, shard, input @ ..] = data else { return };
    let (step, here) = (1 + usize::from(*read_size), usize::from(*shard) % usize::from(SHARDS));
    let input = &input[..input.len().min(8_192)];
    let mut node = Node::with_options(SHARDS, options());
    node.create(ECHO).unwrap();
    let conn = ConnId { index: 0, generation: 0 };
    node.accept(here, conn, 0);
    node.receive(here, conn, input);
    node.rest(step);
    node.end(here, conn, false);
    node.rest(step);
    assert_eq!(node.sent.remove(&(here, conn)).unwrap_or_default(), expected(input));
    assert!(!node.open.contains(&(here, conn)), "the connection outlives its end of file");
    node.stop(step);
}

/// A listener for the first channel that is created. Every node has the same key, so that channel always gets the same id.
fn options() -> &'static Options {
    static OPTIONS: OnceLock<Options> = OnceLock::new();
    OPTIONS.get_or_init(|| {
        let (id, _) = Node::new(SHARDS).create(ECHO).unwrap();
        let url = format!("lines://127.0.0.1:9001/{id}?may=send,receive");
        Options::parse_os([], [("WRS_LISTEN".into(), url.into())], &HostFacts::default()).unwrap().1
    })
}

fn expected(input: &[u8]) -> Vec<u8> {
    let complete = input.split_inclusive(|byte| *byte == b'\n').filter_map(|line| line.strip_suffix(b"\n"));
    let lines = complete.map(|line| line.strip_suffix(b"\r").unwrap_or(line)).filter(|line| !line.is_empty());
    let mut lines = lines.take_while(|line| line.len() <= MESSAGE_BYTES_MAX).peekable();
    if lines.peek().is_some_and(|first| is_another_protocol(first)) {
        return Vec::new();
    }
    lines.flat_map(|line| [line, b"\n"].concat()).collect()
}

fn is_another_protocol(line: &[u8]) -> bool {
    let words: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
    let version = words.last().and_then(|word| word.strip_prefix(b"HTTP/"));
    let is_version = matches!(version, Some([major, b'.', minor]) if major.is_ascii_digit() && minor.is_ascii_digit());
    (words.len() >= 3 && is_version) || line.starts_with(b"\x16\x03")
}
