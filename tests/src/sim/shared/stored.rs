//! Reads what the scripts have stored and published. These formats are released, so they do not change.

use std::collections::BTreeSet;

use bytes::Buf;
use wrs_core::shared::Reply;

use super::redis::Engine;

pub const REVOCATIONS: &str = "wrs:{revocations}";

pub fn key_of(channel: &str) -> String {
    format!("wrs:{{{channel}}}")
}

/// Whether a key is a history, and so the topic of its notifications.
pub fn is_history(key: &str) -> bool {
    key.starts_with("wrs:{room:") && key.ends_with('}')
}

fn items(reply: Reply) -> Vec<Vec<u8>> {
    let Reply::Array(items) = reply else { panic!("{reply:?} is not an array") };
    items.into_iter().map(|item| if let Reply::Bytes(bytes) = item { bytes.into() } else { Vec::new() }).collect()
}

/// The payload at the end of a row, if it is ASCII. The simulator's start with `<`.
fn payload(row: &[u8]) -> String {
    let tail = row.rsplit(|byte| !byte.is_ascii_graphic()).next().unwrap();
    String::from_utf8_lossy(&tail[tail.iter().rposition(|byte| *byte == b'<').unwrap_or(0)..]).into_owned()
}

/// The offset and the text of a history's newest message.
pub fn newest(engine: &mut Engine, key: &str) -> Option<(u64, String)> {
    let [row, header] = &items(engine.command(&["LRANGE", key, "-2", "-1"]))[..] else { return None };
    Some(((&header[16..]).get_f64() as u64, payload(row)))
}

/// The Unix time in milliseconds and the size of each row of a history, including those that readers skip.
pub fn rows(engine: &mut Engine, key: &str) -> Vec<(u64, u64)> {
    let items = items(engine.command(&["LRANGE", key, "0", "-1"]));
    let Some((header, rows)) = items.split_last() else { return Vec::new() };
    let number = |item: &[u8], index: usize| (&item[8 * index..]).get_f64() as u64;
    let totals = rows.iter().skip(1).map(|row| number(row, 1)).chain([number(header, 3)]);
    rows.iter().zip(totals).map(|(row, total)| (number(row, 0), total - number(row, 1))).collect()
}

/// The texts of the messages that were appended since the last call, in order.
pub fn take_appended(engine: &mut Engine) -> Vec<String> {
    let mut texts = Vec::new();
    for (_, notification) in
        engine.published.replace(Vec::new()).iter().flatten().filter(|(topic, _)| is_history(topic))
    {
        let mut rows = notification.get(16..).unwrap_or_default();
        while let Ok(length) = rows.try_get_u32() {
            texts.push(payload(rows.split_off(..length as usize).unwrap()));
        }
    }
    texts
}

pub fn banned(engine: &mut Engine) -> BTreeSet<String> {
    let fields = items(engine.command(&["HGETALL", REVOCATIONS]));
    let bans = fields.chunks(2).filter(|pair| pair[1].split(|byte| *byte == b' ').nth(1) != Some(b"0"));
    bans.map(|pair| String::from_utf8(pair[0].clone()).unwrap()).collect()
}
