//! A model of one history in Redis, as `history.lua`, `append.lua` and `read.lua` keep it.

use std::collections::BTreeMap;

use bytes::BufMut;
use wrs_core::shared::Reply;

#[derive(Clone, Copy)]
pub struct Limits {
    pub size: u64,
    pub bytes: u64,
    pub ttl: u64,
    /// The Unix time in milliseconds.
    pub now: u64,
}

struct Row {
    time: u64,
    size: u64,
    bytes: Vec<u8>,
}

#[derive(Default)]
pub struct History {
    pub log: u64,
    /// The messages before the first row.
    trimmed: u64,
    rows: Vec<Row>,
    is_closed: bool,
    /// The offset for each idempotency key.
    keys: BTreeMap<String, u64>,
}

/// The rows that a call has added, and their notification.
type Appended = (Vec<Vec<u8>>, Vec<u8>);

fn join(rows: &[Row]) -> Vec<u8> {
    rows.iter().flat_map(|row| [&(row.bytes.len() as u32).to_be_bytes()[..], &row.bytes].concat()).collect()
}

fn number(bytes: &[u8]) -> usize {
    String::from_utf8_lossy(bytes).parse().unwrap()
}

impl History {
    pub fn last(&self) -> u64 {
        self.trimmed + self.rows.len() as u64
    }

    pub fn newest(&self) -> Option<&[u8]> {
        self.rows.last().map(|row| &row.bytes[..])
    }

    /// A failover loses the newest messages.
    pub fn lose(&mut self, count: usize) {
        self.rows.truncate(self.rows.len().saturating_sub(count));
        self.is_closed &= count == 0;
    }

    fn trim(&mut self, limits: Limits) {
        let (mut bytes, removable) = (0, self.rows.len() - usize::from(self.is_closed));
        let stays = |row: &&Row| {
            bytes += row.size;
            bytes <= limits.bytes && limits.now < row.time.saturating_add(limits.ttl)
        };
        let kept = self.rows[..removable].iter().rev().take(limits.size as usize).take_while(stays).count();
        self.trimmed += self.rows.drain(..removable - kept).count() as u64;
    }

    pub fn append(&mut self, limits: Limits, keys: &[&str], mut batches: &[Vec<u8>]) -> (Reply, Option<Appended>) {
        let (before, known, mut results) = (self.last(), self.rows.len(), vec![self.log as i64]);
        while let [key, closes, count, rest @ ..] = batches {
            let messages;
            (messages, batches) = rest.split_at(number(count));
            let (key, closes) = (number(key).checked_sub(1).map(|index| keys[index]), closes == b"1");
            results.push(match key.and_then(|key| self.keys.get(key)).filter(|offset| **offset <= self.last()) {
                Some(offset) => *offset as i64,
                None if self.is_closed && closes && messages.len() == 1 => self.last() as i64,
                None if self.is_closed => -1,
                None => {
                    for (size, message) in messages.iter().map(|message| message.split_first_chunk().unwrap()) {
                        let bytes = [&(limits.now as f64).to_be_bytes()[..], &[0; 8], message].concat();
                        self.rows.push(Row { time: limits.now, size: u32::from_be_bytes(*size).into(), bytes });
                    }
                    let last = self.last();
                    self.keys.extend(key.map(|key| (key.to_owned(), last)));
                    self.is_closed = closes;
                    last as i64
                }
            });
        }
        let mut notification = Vec::new();
        notification.put_f64(self.log as f64);
        notification.put_f64(before as f64);
        notification.extend(join(&self.rows[known..]));
        let added: Vec<_> = self.rows[known..].iter().map(|row| row.bytes.clone()).collect();
        self.trim(limits);
        (
            Reply::Array(results.into_iter().map(Reply::Integer).collect()),
            (!added.is_empty()).then_some((added, notification)),
        )
    }

    pub fn read(&mut self, limits: Limits, arguments: &[&str]) -> Reply {
        self.trim(limits);
        let [log, number, before_log, before_offset, limit] =
            [1, 2, 3, 4, 5].map(|at| arguments[at].parse::<u64>().ok());
        let (number, last) = (number.unwrap(), self.last());
        let (lost, start) = match arguments[0] {
            "after" if log == Some(self.log) && number <= last => {
                (self.trimmed.saturating_sub(number) as i64, number.max(self.trimmed))
            }
            "after" => (-2, self.trimmed),
            "last" => (-1, last.saturating_sub(number).max(self.trimmed)),
            "age" => (-1, self.trimmed + self.rows.partition_point(|row| limits.now - row.time > number) as u64),
            _ => (-1, self.trimmed),
        };
        let end = match before_log.zip(before_offset) {
            Some((log, offset)) if log == self.log => offset.saturating_sub(1).clamp(start, last),
            Some(_) => start,
            None => last,
        };
        let count = limit.unwrap().min(end - start);
        let before = if arguments[6] == "1" { end - count } else { start };
        let header = [self.log, self.trimmed + 1, last, self.is_closed.into(), 0, before, (count < end - start).into()];
        let mut page = Vec::from(header.map(|number| Reply::Integer(number as i64)));
        page[4] = Reply::Integer(lost);
        page.push(Reply::Bytes(join(&self.rows[(before - self.trimmed) as usize..][..count as usize]).into()));
        Reply::Array(page)
    }
}
