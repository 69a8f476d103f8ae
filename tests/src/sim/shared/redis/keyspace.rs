//! The keys of one server with their expiry, and the commands on keys and strings.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::hashes::Hash;
use super::lists::List;
use super::sorted_sets::SortedSet;
use super::value::{Outcome, Value, integer, unknown, upper};
use super::{hashes, lists, sorted_sets};

const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
/// What a key, and each item of its value, takes in addition to its bytes.
const OVERHEAD_BYTES: usize = 16;

#[derive(Clone)]
enum Data {
    String(Vec<u8>),
    List(List),
    Hash(Hash),
    SortedSet(SortedSet),
}

#[derive(Clone)]
pub(crate) struct Entry {
    /// A replica's copy shares it until it changes.
    data: Rc<Data>,
    expires: Option<i64>,
}

#[derive(Clone, Default)]
pub(crate) struct Keyspace(BTreeMap<Vec<u8>, Entry>);

impl Entry {
    fn bytes(&self) -> usize {
        match &*self.data {
            Data::String(bytes) => bytes.len(),
            Data::List(list) => list.iter().map(|item| item.len() + OVERHEAD_BYTES).sum(),
            Data::Hash(hash) => hash.iter().map(|((_, field), value)| field.len() + value.len() + OVERHEAD_BYTES).sum(),
            Data::SortedSet(set) => set.keys().map(|member| member.len() + OVERHEAD_BYTES).sum(),
        }
    }

    fn is_live(&self, now: u64) -> bool {
        self.expires.is_none_or(|at| now as i64 <= at)
    }
}

impl Keyspace {
    pub(crate) fn contains(&self, key: &[u8], now: u64) -> bool {
        self.0.get(key).is_some_and(|entry| entry.is_live(now))
    }

    pub(crate) fn keys(&self, now: u64) -> impl Iterator<Item = &Vec<u8>> {
        self.0.iter().filter(move |(_, entry)| entry.is_live(now)).map(|(key, _)| key)
    }

    /// The memory of all keys that have not expired.
    pub(crate) fn bytes(&self, now: u64) -> u64 {
        let live = self.0.iter().filter(|(_, entry)| entry.is_live(now));
        live.map(|(key, entry)| (key.len() + entry.bytes() + OVERHEAD_BYTES) as u64).sum()
    }

    /// `SCAN`, with the order and the cursors of `HSCAN`.
    pub(crate) fn scan(&self, cursor: u64, count: usize, now: u64) -> Value {
        let mut rest: Vec<_> = self.keys(now).map(|key| hashes::place(key)).filter(|(at, _)| *at >= cursor).collect();
        rest.sort_unstable();
        let next = rest.get(count).map_or(0, |(at, _)| *at);
        Value::Array(vec![Value::text(next), Value::list(rest.iter().take(count).map(|(_, key)| key))])
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        self.0.remove(key)
    }

    pub(crate) fn insert(&mut self, key: Vec<u8>, entry: Entry) {
        self.0.insert(key, entry);
    }

    /// Runs a command on one key. A scan returns at most `scan_max` items.
    pub(crate) fn run(&mut self, name: &str, key: &[u8], arguments: &[Vec<u8>], now: u64, scan_max: usize) -> Outcome {
        if !self.contains(key, now) {
            self.0.remove(key);
        }
        let empty = match name.as_bytes() {
            [b'L' | b'R', ..] => Data::List(List::default()),
            [b'H', ..] => Data::Hash(Hash::default()),
            [b'Z', ..] => Data::SortedSet(SortedSet::default()),
            _ => return self.run_generic(name, key, arguments, now as i64),
        };
        let kind = std::mem::discriminant(&empty);
        let entry = self.0.entry(key.to_vec()).or_insert_with(|| Entry { data: Rc::new(empty), expires: None });
        let (outcome, is_empty) = match Rc::make_mut(&mut entry.data) {
            data if std::mem::discriminant(data) != kind => return Err(WRONG_TYPE.to_owned()),
            Data::List(list) => (lists::run(list, name, arguments), list.is_empty()),
            Data::Hash(hash) => (hashes::run(hash, name, arguments, scan_max), hash.is_empty()),
            Data::SortedSet(set) => (sorted_sets::run(set, name, arguments), set.is_empty()),
            Data::String(_) => unreachable!(),
        };
        if is_empty {
            self.0.remove(key);
        }
        outcome
    }

    fn string(&self, key: &[u8]) -> Outcome<Option<&Vec<u8>>> {
        match self.0.get(key).map(|entry| &*entry.data) {
            Some(Data::String(bytes)) => Ok(Some(bytes)),
            Some(_) => Err(WRONG_TYPE.to_owned()),
            None => Ok(None),
        }
    }

    fn put(&mut self, key: &[u8], bytes: Vec<u8>, expires: Option<i64>) {
        self.0.insert(key.to_vec(), Entry { data: Rc::new(Data::String(bytes)), expires });
    }

    fn run_generic(&mut self, name: &str, key: &[u8], arguments: &[Vec<u8>], now: i64) -> Outcome {
        let expires = self.0.get(key).map(|entry| entry.expires);
        Ok(match (name, arguments) {
            ("GET", []) => Value::optional(self.string(key)?),
            ("SET", [value, options @ ..]) => self.set(key, value, options, now)?,
            ("INCR", []) | ("INCRBY", [_]) => {
                let step = arguments.first().map_or(Ok(1), |step| integer(step))?;
                let number = self.string(key)?.map_or(Ok(0), |bytes| integer(bytes))? + step;
                self.put(key, number.to_string().into_bytes(), expires.flatten());
                Value::Integer(number)
            }
            ("DEL" | "UNLINK", []) => Value::Integer(self.0.remove(key).is_some().into()),
            ("EXISTS", []) => Value::Integer(expires.is_some().into()),
            ("TYPE", []) => Value::Status(String::from(match self.0.get(key).map(|entry| &*entry.data) {
                Some(Data::String(_)) => "string",
                Some(Data::List(_)) => "list",
                Some(Data::Hash(_)) => "hash",
                Some(Data::SortedSet(_)) => "zset",
                None => "none",
            })),
            ("PTTL", []) => Value::Integer(expires.map_or(-2, |expires| expires.map_or(-1, |at| at - now))),
            ("PERSIST", []) => {
                Value::Integer(self.0.get_mut(key).and_then(|entry| entry.expires.take()).is_some().into())
            }
            ("PEXPIRE" | "EXPIRE", [time, option @ ..]) if option.len() < 2 => {
                let at = now + integer(time)? * if name == "EXPIRE" { 1_000 } else { 1 };
                let applies =
                    expires.is_some_and(|old| match option.first().map(|argument| upper(argument)).as_deref() {
                        None => true,
                        Some("NX") => old.is_none(),
                        Some("XX") => old.is_some(),
                        Some("GT") => old.is_some_and(|old| at > old),
                        Some("LT") => old.is_none_or(|old| at < old),
                        Some(_) => unknown(name, arguments),
                    });
                if applies && at <= now {
                    self.0.remove(key);
                } else if applies {
                    self.0.get_mut(key).unwrap().expires = Some(at);
                }
                Value::Integer(applies.into())
            }
            _ => unknown(name, arguments),
        })
    }

    fn set(&mut self, key: &[u8], value: &[u8], options: &[Vec<u8>], now: i64) -> Outcome {
        let (mut applies, mut expires, mut words) = (true, None, options.iter());
        while let Some(option) = words.next() {
            match upper(option).as_str() {
                "NX" => applies = !self.0.contains_key(key),
                "XX" => applies = self.0.contains_key(key),
                "PX" => expires = Some(now + integer(words.next().unwrap())?),
                "EX" => expires = Some(now + integer(words.next().unwrap())? * 1_000),
                _ => unknown("SET", options),
            }
        }
        if expires.is_some_and(|at| at <= now) {
            return Err("ERR invalid expire time in 'set' command".to_owned());
        }
        if applies {
            self.put(key, value.to_vec(), expires);
        }
        Ok(if applies { Value::ok() } else { Value::Nil })
    }
}
