//! A model of Redis as the link uses it: one primary, Sentinels, or a cluster of three primaries.
//!
//! It follows the scripts, except that keys never expire and pages have no limit in bytes. The scripts themselves are
//! tested on real servers, in `tests/interop/test_shared.py`.

use std::collections::{BTreeMap, BTreeSet};

use wrs_core::shared::{Call, Reply};

use super::history::{History, Limits};

pub const REVOCATIONS: &str = "wrs:{revocations}";
pub const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";
const NO_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";
const SLOTS: u16 = 16_384;
const SENTINEL_PORT: u16 = 26_379;
/// Primary `n` listens on this port plus `n`, or 10 higher after an odd number of failovers.
const FIRST_PORT: u16 = 7_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Single,
    Sentinel,
    Cluster,
}

impl Kind {
    /// The value of `WRS_ENGINE`.
    pub fn urls(self) -> &'static str {
        match self {
            Kind::Single => "redis://engine:7000",
            Kind::Sentinel => "redis://engine?sentinel=main",
            Kind::Cluster => "redis://engine:7000 redis://engine:7010",
        }
    }
}

/// The value of a key: a history, or the hash of revocations.
#[derive(Default)]
struct Value {
    history: History,
    replication_id: u64,
    /// The time, `notBefore` and expiry of each user.
    users: BTreeMap<String, [u64; 3]>,
}

struct Primary {
    port: u16,
    replication_id: u64,
    has_scripts: bool,
    keys: BTreeMap<String, Value>,
}

/// What a primary tells the connections that have subscribed to a key.
pub enum Notice {
    Message(Vec<u8>),
    SlotMoved,
}

pub struct Engine {
    kind: Kind,
    primaries: Vec<Primary>,
    /// The slots that have been moved, with their primary.
    moved: BTreeMap<u16, usize>,
    /// The key whose slot is being moved, and where to.
    migration: Option<(String, usize)>,
    last_replication_id: u64,
    /// The Unix time in milliseconds.
    pub millis: u64,
    /// Each with its port and key.
    pub notices: Vec<(u16, String, Notice)>,
    /// The text of every message that was ever appended, in order.
    pub appended: Vec<String>,
    pub redirects: usize,
    /// Like Redis 8 at `maxmemory`, it refuses appends and subscriptions.
    pub is_full: bool,
    /// As with `min-replicas-to-write`.
    pub refuses_writes: bool,
}

fn slot_of(key: &str) -> u16 {
    let mut crc = 0_u16;
    for byte in key.split(['{', '}']).nth(1).unwrap().bytes() {
        crc ^= u16::from(byte) << 8;
        (0..8).for_each(|_| crc = (crc << 1) ^ ((crc >> 15) * 0x1021));
    }
    crc % SLOTS
}

fn text(text: impl ToString) -> Reply {
    Reply::Bytes(text.to_string().into())
}

fn error(text: &str) -> Reply {
    Reply::Error(text.to_owned())
}

fn integers(numbers: impl IntoIterator<Item = u64>) -> Vec<Reply> {
    numbers.into_iter().map(|number| Reply::Integer(number as i64)).collect()
}

/// The payload at the end of a row, if it is ASCII. The simulator's start with `<`.
fn payload(row: &[u8]) -> String {
    let tail = row.rsplit(|byte| !byte.is_ascii_graphic()).next().unwrap();
    String::from_utf8_lossy(&tail[tail.iter().rposition(|byte| *byte == b'<').unwrap_or(0)..]).into_owned()
}

impl Engine {
    pub fn new(kind: Kind) -> Self {
        let primary = |n: u16| Primary {
            port: FIRST_PORT + n,
            replication_id: n.into(),
            has_scripts: false,
            keys: BTreeMap::new(),
        };
        let primaries = (0..if kind == Kind::Cluster { 3 } else { 1 }).map(primary).collect();
        let (moved, notices, appended) = Default::default();
        Engine {
            kind,
            primaries,
            moved,
            migration: None,
            last_replication_id: 9,
            millis: 0,
            notices,
            appended,
            redirects: 0,
            is_full: false,
            refuses_writes: false,
        }
    }

    pub fn primaries(&self) -> usize {
        self.primaries.len()
    }

    fn owner(&self, slot: u16) -> usize {
        self.moved.get(&slot).copied().unwrap_or(usize::from(slot) * self.primaries.len() / usize::from(SLOTS))
    }

    fn value(&self, key: &str) -> Option<&Value> {
        self.primaries.iter().find_map(|primary| primary.keys.get(key))
    }

    /// The offset and the text of a history's newest message.
    pub fn newest(&self, key: &str) -> Option<(u64, String)> {
        self.value(key).and_then(|value| Some((value.history.last(), payload(value.history.newest()?))))
    }

    pub fn banned(&self) -> BTreeSet<String> {
        let users = self.value(REVOCATIONS).into_iter().flat_map(|value| &value.users);
        users.filter(|(_, [_, not_before, _])| *not_before > 0).map(|(user, _)| user.clone()).collect()
    }

    // Faults.

    pub fn flush_scripts(&mut self, primary: usize) {
        self.primaries[primary].has_scripts = false;
    }

    /// As an eviction does, without a notification.
    pub fn lose_revocations(&mut self) {
        for primary in &mut self.primaries {
            primary.keys.remove(REVOCATIONS);
        }
    }

    /// Replaces a primary with one that lacks the newest `lost` messages of each history, and with any also the revocations. Returns
    /// the port of the old one, which stays reachable as a replica unless the new one has its port.
    pub fn fail_over(&mut self, primary: usize, lost: usize) -> u16 {
        self.last_replication_id += 1;
        let primary = &mut self.primaries[primary];
        (primary.replication_id, primary.has_scripts) = (self.last_replication_id, false);
        primary.keys.retain(|key, _| lost == 0 || key != REVOCATIONS);
        primary.keys.values_mut().for_each(|value| value.history.lose(lost));
        let port =
            if self.kind == Kind::Single { primary.port } else { FIRST_PORT + (primary.port - FIRST_PORT + 10) % 20 };
        std::mem::replace(&mut primary.port, port)
    }

    /// Takes the next of the three steps that move a slot to another primary. The first starts with this key.
    pub fn migrate(&mut self, key: &str) {
        let Some((key, to)) = self.migration.clone() else {
            let to = (self.owner(slot_of(key)) + 1) % self.primaries.len();
            return self.migration = (self.kind == Kind::Cluster).then(|| (key.to_owned(), to));
        };
        let from = self.owner(slot_of(&key));
        match self.primaries[from].keys.remove(&key) {
            Some(value) => _ = self.primaries[to].keys.insert(key, value),
            None => {
                self.moved.insert(slot_of(&key), to);
                self.notices.push((self.primaries[from].port, key, Notice::SlotMoved));
                self.migration = None;
            }
        }
    }

    pub fn finish_migration(&mut self) {
        while self.migration.is_some() {
            self.migrate("");
        }
    }

    // Commands.

    /// Returns the primary that may use a key, or the redirect. A subscription stays with its slot.
    pub fn route(&mut self, port: u16, key: &str, asks: bool, is_subscription: bool) -> Result<usize, Reply> {
        let (slot, here) = (slot_of(key), self.primaries.iter().position(|primary| primary.port == port));
        let importer = self.migration.as_ref().filter(|(moving, _)| moving == key).map(|(_, to)| *to);
        let (code, to) = match (self.owner(slot), importer.filter(|_| !is_subscription)) {
            (owner, Some(to)) if here == Some(owner) && !self.primaries[owner].keys.contains_key(key) => ("ASK", to),
            (_, Some(to)) if here == Some(to) && asks => return Ok(to),
            (owner, _) if here == Some(owner) || is_subscription && self.kind != Kind::Cluster => return Ok(owner),
            _ if self.kind != Kind::Cluster => return Err(error("READONLY replica")),
            (owner, _) => ("MOVED", owner),
        };
        self.redirects += 1;
        Err(error(&format!("{code} {slot} :{}", self.primaries[to].port)))
    }

    pub fn run(&mut self, port: u16, calls: &[Call]) -> Vec<Reply> {
        let mut asks = false;
        let mut run = |call: &Call| {
            let words: Vec<_> = call.arguments().iter().map(|word| String::from_utf8_lossy(word)).collect();
            let words: Vec<&str> = words.iter().map(|word| &**word).collect();
            let asks = std::mem::replace(&mut asks, words == ["ASKING"]);
            self.run_call(port, &words, call.arguments(), asks).unwrap_or_else(|error| error)
        };
        calls.iter().map(&mut run).collect()
    }

    fn run_call(&mut self, port: u16, words: &[&str], raw: &[Vec<u8>], asks: bool) -> Result<Reply, Reply> {
        let here = self.primaries.iter_mut().find(|primary| primary.port == port);
        Ok(match *words {
            ["SENTINEL", _, "main"] if port == SENTINEL_PORT => {
                Reply::Array(vec![text("engine"), text(self.primaries[0].port)])
            }
            ["CLUSTER", "SLOTS"] if self.kind == Kind::Cluster => self.slots(),
            ["CLUSTER", "SLOTS"] => error("ERR This instance has cluster support disabled"),
            ["ASKING"] => Reply::Other,
            ["SCRIPT", "LOAD", _] => {
                here.into_iter().for_each(|primary| primary.has_scripts = true);
                Reply::Other
            }
            ["EVAL", script, ..] if self.refuses_writes && !script.starts_with("#!lua flags=no-writes") => {
                error(NO_REPLICAS)
            }
            ["EVAL", _, "0", ..] => Reply::Array(vec![text(here.ok_or(error("READONLY replica"))?.replication_id)]),
            ["EVAL", _, "1", key, operation, _, ref rest @ ..] => {
                let primary = self.route(port, key, asks, false)?;
                self.change_revocations(primary, operation, rest)
            }
            ["EVAL", _, "1", key] => {
                let primary = self.route(port, key, asks, false)?;
                let count = self.primaries[primary].keys.get(key).map_or(0, |value| value.users.len());
                Reply::Array(integers([count as u64, self.millis / 1_000]))
            }
            ["HSCAN", key, cursor, ..] => {
                let primary = self.route(port, key, asks, false)?;
                // The cursor is the last user, after a character that tells it from the first cursor.
                let users = self.primaries[primary].keys.get(key).into_iter().flat_map(|value| &value.users);
                Reply::Array(match users.into_iter().find(|(user, _)| user.as_str() > &cursor[1..]) {
                    Some((user, [a, b, c])) => {
                        vec![text(format!(">{user}")), Reply::Array(vec![text(user), text(format!("{a} {b} {c}"))])]
                    }
                    None => vec![text(0), Reply::Array(Vec::new())],
                })
            }
            ["EVALSHA", _, count, key, ..] => {
                let (key_names, arguments) = words[3..].split_at(count.parse().unwrap());
                let [size, bytes, ttl, _, log] = [0, 1, 2, 3, 4].map(|at| arguments[at].parse::<f64>().unwrap() as u64);
                let primary = self.route(port, key, asks, false)?;
                let Primary { has_scripts: true, port, replication_id, ref mut keys, .. } = self.primaries[primary]
                else {
                    return Err(error("NOSCRIPT No matching script"));
                };
                let (limits, is_read) =
                    (Limits { size, bytes, ttl, now: self.millis }, arguments[5].parse::<usize>().is_err());
                let refusal = self.refuses_writes.then_some(NO_REPLICAS).or(self.is_full.then_some(OUT_OF_MEMORY));
                match refusal {
                    Some(refusal) if !is_read => return Err(error(refusal)),
                    Some(_) if !keys.contains_key(key) => {
                        let mut unstored = History::default();
                        unstored.log = replication_id;
                        return Ok(unstored.read(limits, &arguments[5..]));
                    }
                    _ => {}
                }
                let value =
                    keys.entry(key.to_owned()).or_insert(Value { replication_id: u64::MAX, ..Value::default() });
                if std::mem::replace(&mut value.replication_id, replication_id) != replication_id {
                    value.history.log = log;
                }
                let history = &mut value.history;
                if is_read {
                    return Ok(history.read(limits, &arguments[5..]));
                }
                let (reply, rows) = history.append(limits, key_names, &raw[8 + key_names.len()..]);
                self.appended.extend(rows.iter().flat_map(|(rows, _)| rows).map(|row| payload(row)));
                self.notices
                    .extend(rows.map(|(_, notification)| (port, key.to_owned(), Notice::Message(notification))));
                reply
            }
            _ => panic!("the model does not know {words:?}"),
        })
    }

    fn slots(&self) -> Reply {
        let thirds = [0, SLOTS.div_ceil(3), (2 * SLOTS).div_ceil(3), SLOTS];
        let starts: BTreeSet<u16> = self.moved.keys().flat_map(|slot| [*slot, slot + 1]).chain(thirds).collect();
        let range = |(first, next): (&u16, &u16)| {
            let port = Reply::Integer(self.primaries[self.owner(*first)].port.into());
            let mut range = integers([u64::from(*first), u64::from(next - 1)]);
            range.push(Reply::Array(vec![text("engine"), port]));
            Reply::Array(range)
        };
        Reply::Array(starts.iter().zip(starts.iter().skip(1)).map(range).collect())
    }

    fn change_revocations(&mut self, primary: usize, operation: &str, arguments: &[&str]) -> Reply {
        let mut arguments = arguments.to_vec();
        // A change comes with the relay's entry of its user.
        if operation != "restore" {
            let known = arguments.remove(1);
            if !known.is_empty() {
                self.change_revocations(primary, "restore", &[arguments[0], known]);
            }
        }
        let Primary { port, ref mut keys, .. } = self.primaries[primary];
        let users = &mut keys.entry(REVOCATIONS.to_owned()).or_default().users;
        let mut reply = Reply::Integer(0);
        for arguments in arguments.chunks(if operation == "restore" { 2 } else { 3 }) {
            let (user, [time, not_before, expires]) =
                (arguments[0], users.get(arguments[0]).copied().unwrap_or_default());
            let given: Vec<u64> =
                arguments[1..].iter().flat_map(|it| it.split(' ')).map(|it| it.parse().unwrap()).collect();
            let entry = match (operation, &given[..]) {
                ("restore", &[a, b, c]) if a > time => [a, b, c],
                ("revoke", &[b, c]) => [self.millis.max(time + 1), not_before.max(b), expires.max(c)],
                ("lift", _) if not_before > 0 => [self.millis.max(time + 1), 0, expires],
                _ => continue,
            };
            users.insert(user.to_owned(), entry);
            let change = format!("{} {} {} {user}", entry[0], entry[1], entry[2]);
            self.notices.push((port, REVOCATIONS.to_owned(), Notice::Message(change.clone().into())));
            reply = if operation == "restore" { Reply::Integer(1) } else { text(change) };
        }
        reply
    }
}
