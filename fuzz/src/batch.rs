//! Bodies of `POST /messages`: each gets one valid response, and a history holds exactly the messages that were confirmed.

use serde_json::Value;
use wrs_core::id::ConnId;

use crate::node::Node;

const CHANNELS: [&str; 3] =
    [r#"{"pattern":"pub-sub","history":{"size":1000}}"#, r#"{"pattern":"push-pull"}"#, r#"{"pattern":"req-repl"}"#];

/// The input is the body. In it, `$0` to `$2` stand for the ids of three channels, and `$T0` to `$T2` for their tokens.
pub(crate) fn run(data: &[u8]) {
    let mut node = Node::new(2);
    let channels = CHANNELS.map(|settings| node.create(settings).unwrap());
    let mut body = data[..data.len().min(8_192)].to_vec();
    for (index, (id, token)) in channels.iter().enumerate() {
        body = replace(&replace(&body, &format!("${index}"), id), &format!("$T{index}"), token);
    }
    let (status, response) = request(&mut node, data.len() % 2, "POST /messages", &body);
    assert!(matches!(status, 200 | 400 | 401 | 413), "{status}: {response}");
    let results = if status == 200 { response["data"].as_array().unwrap().clone() } else { Vec::new() };
    let failed = results.iter().filter(|result| result["status"] != 200).count();
    assert!(status != 200 || response["failed"] == failed, "{response}");

    let (id, token) = &channels[0];
    let (_, page) = request(&mut node, 0, &format!("GET /channels/{id}/messages?limit=1000&token={token}"), b"");
    let cursors = |list: &[Value]| -> std::collections::BTreeSet<String> {
        list.iter().filter_map(|element| element["cursor"].as_str().map(str::to_owned)).collect()
    };
    let (stored, confirmed) = (cursors(page["data"].as_array().unwrap()), cursors(&results));
    assert_eq!(stored, confirmed);
    node.stop(4_096);
}

fn replace(mut bytes: &[u8], pattern: &str, by: &str) -> Vec<u8> {
    let mut replaced = Vec::new();
    while let Some(at) = bytes.windows(pattern.len()).position(|window| window == pattern.as_bytes()) {
        replaced.extend([&bytes[..at], by.as_bytes()].concat());
        bytes = &bytes[at + pattern.len()..];
    }
    [&replaced, bytes].concat()
}

fn request(node: &mut Node, shard: usize, line: &str, body: &[u8]) -> (u16, Value) {
    let conn = ConnId { index: 0, generation: u32::from(line.starts_with("GET")) };
    node.open(shard, conn);
    let head = format!("{line} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n", body.len());
    node.receive(shard, conn, &[head.as_bytes(), body].concat());
    node.wait(std::time::Duration::from_millis(1), 4_096);
    let response = String::from_utf8(node.sent.remove(&(shard, conn)).expect("a response")).unwrap();
    node.end(shard, conn, true);
    let (head, json) = response.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), serde_json::from_str(json).unwrap())
}
