//! Routes a command, decides whether the server refuses it, and runs it.

use super::lua::{Request, Script};
use super::replication::Process;
use super::slots::slot_of;
use super::value::{Outcome, Value, integer, text, unknown, upper};
use super::{Engine, Kind, OUT_OF_MEMORY, SENTINEL_PORT};

const NO_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";
const READ_ONLY: &str = "READONLY You can't write against a read only replica.";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Reads,
    Publishes,
    Writes,
    /// The command writes, and a full server refuses it.
    Allocates,
}

/// Returns what a command does, and its keys or topics.
fn classify<'a>(name: &str, arguments: &'a [Vec<u8>]) -> (Effect, &'a [Vec<u8>]) {
    let first = arguments.get(..1).unwrap_or_default();
    match name {
        "TIME" | "INFO" | "PUBSUB" | "PING" | "SCAN" => (Effect::Reads, &[]),
        "EXISTS" => (Effect::Reads, arguments),
        "DEL" | "UNLINK" | "RENAME" => (Effect::Writes, arguments),
        "SPUBLISH" => (Effect::Publishes, first),
        "GET" | "TYPE" | "PTTL" | "LINDEX" | "LLEN" | "LRANGE" | "HGET" | "HMGET" | "HLEN" | "HEXISTS" | "HGETALL"
        | "HKEYS" | "HVALS" | "HRANDFIELD" | "HSCAN" | "ZSCORE" | "ZCARD" | "ZRANDMEMBER" | "ZRANGE" | "ZLEXCOUNT"
        | "ZCOUNT" => (Effect::Reads, first),
        "PEXPIRE" | "EXPIRE" | "PERSIST" | "LTRIM" | "HDEL" | "ZREM" | "ZREMRANGEBYLEX" | "ZREMRANGEBYSCORE" => {
            (Effect::Writes, first)
        }
        "SET" | "INCR" | "INCRBY" | "RPUSH" | "LSET" | "HSET" | "HSETNX" | "HINCRBY" | "ZADD" => {
            (Effect::Allocates, first)
        }
        _ => unknown(name, arguments),
    }
}

/// Where a command has arrived.
#[derive(Clone, Copy)]
pub(super) struct Caller {
    pub(super) port: u16,
    /// Whether the command follows `ASKING`.
    pub(super) asks: bool,
}

/// A script that is running.
struct Execution<'a> {
    script: &'a Script,
    caller: Caller,
    primary: usize,
    slot: Option<u16>,
    has_written: bool,
    has_read_role: bool,
}

impl Engine {
    /// Returns the primary that may use these keys, or the redirect. A topic stays with its slot until that has moved.
    pub(super) fn route(&mut self, caller: Caller, keys: &[Vec<u8>], is_topic: bool) -> Outcome<usize> {
        let here = self.primaries.iter().position(|primary| primary.port == caller.port);
        let checks_slots = self.kind == Kind::Cluster || self.refuses_mixed_slots;
        if checks_slots && keys.windows(2).any(|pair| slot_of(&pair[0]) != slot_of(&pair[1])) {
            return Err("CROSSSLOT Keys in request don't hash to the same slot".to_owned());
        }
        let Some(slot) = keys.first().filter(|_| self.kind == Kind::Cluster).map(|key| slot_of(key)) else {
            return here.or(is_topic.then_some(0)).ok_or_else(|| READ_ONLY.to_owned());
        };
        let (owner, importer) =
            (self.slots.owner(slot), self.slots.migration().filter(|migration| migration.slot == slot));
        let is_missing = |key: &&Vec<u8>| here.is_some_and(|at| !self.primaries[at].keys.contains(key, self.millis));
        let missing = if is_topic || importer.is_none() { 0 } else { keys.iter().filter(is_missing).count() };
        let redirect = |code, to: usize| format!("{code} {slot} :{}", self.primaries[to].port);
        let error = match importer.map(|migration| migration.to) {
            _ if here == Some(owner) && missing == 0 => return Ok(owner),
            Some(to) if here == Some(owner) && missing == keys.len() => redirect("ASK", to),
            Some(to) if here == Some(to) && caller.asks && (missing == 0 || keys.len() == 1) => return Ok(to),
            Some(to) if here == Some(owner) || here == Some(to) && caller.asks => {
                "TRYAGAIN Multiple keys request during rehashing of slot".to_owned()
            }
            _ => redirect("MOVED", owner),
        };
        self.redirects += 1;
        Err(error)
    }

    pub(super) fn check_permission(&self, words: &[Vec<u8>]) -> Outcome<()> {
        let names = (1..=words.len().min(2)).map(|count| text(&words[..count].join(&b'|')).to_ascii_lowercase());
        match (!self.denied.is_empty()).then_some(names).into_iter().flatten().find(|name| self.denied.contains(name)) {
            Some(name) => Err(format!("NOPERM this user has no permissions to run the '{name}' command")),
            None => Ok(()),
        }
    }

    /// Runs a client's command.
    pub(super) fn execute(&mut self, caller: Caller, words: &[Vec<u8>]) -> Outcome {
        self.check_permission(words)?;
        let (name, arguments) = (upper(&words[0]), &words[1..]);
        match (name.as_str(), arguments) {
            ("SENTINEL", [_, main]) if caller.port >= SENTINEL_PORT && main == b"main" => {
                let primary = match &self.deposed {
                    Some((_, old)) if self.isolates_deposed && caller.port == SENTINEL_PORT => old,
                    _ => &self.primaries[0],
                };
                Ok(Value::Array(vec![Value::text("engine"), Value::text(primary.port)]))
            }
            ("CLUSTER", [slots]) if slots == b"SLOTS" => self.describe_slots(),
            ("ASKING", []) => Ok(Value::ok()),
            ("SCRIPT", [load, source]) if load == b"LOAD" => {
                let script = Script::load(source);
                if let Some(primary) = self.primaries.iter_mut().find(|primary| primary.port == caller.port) {
                    primary.scripts.insert(script.sha.clone(), script.clone());
                }
                Ok(Value::text(&script.sha))
            }
            ("EVAL" | "EVALSHA", [script, count, rest @ ..]) => {
                let (keys, arguments) = rest.split_at(integer(count)? as usize);
                if !self.denied_keys.is_empty() && keys.iter().any(|key| self.denied_keys.contains(&text(key))) {
                    return Err("NOPERM No permissions to access a key".to_owned());
                }
                let primary = self.route(caller, keys, false)?;
                let scripts = &mut self.primaries[primary].scripts;
                let script = match name.as_str() {
                    "EVAL" => Script::load(script),
                    _ => scripts.get(&text(script)).ok_or("NOSCRIPT No matching script. Please use EVAL.")?.clone(),
                };
                scripts.insert(script.sha.clone(), script.clone());
                let slot = keys.first().map(|key| slot_of(key));
                self.run_script(
                    Execution { script: &script, caller, primary, slot, has_written: false, has_read_role: false },
                    keys,
                    arguments,
                )
            }
            _ => {
                let (effect, keys) = classify(&name, arguments);
                let primary = self.route(caller, keys, effect == Effect::Publishes)?;
                self.check_write(primary, effect)?;
                self.apply(primary, &name, arguments)
            }
        }
    }

    fn check_write(&self, primary: usize, effect: Effect) -> Outcome<()> {
        match effect {
            Effect::Allocates if self.is_out_of_memory(primary) => Err(OUT_OF_MEMORY.to_owned()),
            Effect::Allocates | Effect::Writes if self.refuses_writes => Err(NO_REPLICAS.to_owned()),
            _ => Ok(()),
        }
    }

    fn run_script(&mut self, mut execution: Execution<'_>, keys: &[Vec<u8>], arguments: &[Vec<u8>]) -> Outcome {
        let script = execution.script;
        // A script with flags is refused as a whole, or not at all.
        if script.declares_flags() && !script.has_flag("no-writes") {
            self.check_write(
                execution.primary,
                if script.has_flag("allow-oom") { Effect::Writes } else { Effect::Allocates },
            )?;
        }
        self.script_calls += 1;
        let reply = script.run(keys, arguments, &mut |request| match request {
            Request::Check(words) => Value::Integer(self.check_permission(words).is_ok().into()),
            Request::Run(words) => self.run_in_script(&mut execution, words).unwrap_or_else(Value::Error),
        });
        self.script_reply_bytes += reply.string_bytes();
        Ok(reply)
    }

    fn run_in_script(&mut self, execution: &mut Execution<'_>, words: &[Vec<u8>]) -> Outcome {
        let (script, name, arguments) = (execution.script, upper(&words[0]), &words[1..]);
        let (effect, keys) = classify(&name, arguments);
        self.script_commands += 1;
        self.memory_queries += usize::from(name == "INFO" && arguments == [b"memory"]);
        let reads_role = name == "INFO" && arguments == [b"replication"];
        self.replication_queries += usize::from(reads_role);
        execution.has_read_role |= reads_role;
        // Invariant: no script relies on the server to refuse its writes, because a replica can be writable.
        assert!(
            execution.has_read_role || effect == Effect::Reads,
            "a script runs {name} before it has read its server's role"
        );
        if self.check_permission(words).is_err() {
            return Err("ERR The user executing the script can't run this command or subcommand".to_owned());
        }
        if script.has_flag("no-writes") && effect != Effect::Reads {
            return Err("ERR Write commands are not allowed from read-only scripts.".to_owned());
        }
        if !script.declares_flags() {
            self.check_write(
                execution.primary,
                if effect == Effect::Allocates && execution.has_written { Effect::Writes } else { effect },
            )?;
        }
        if let Some(key) = keys.first().filter(|_| self.kind == Kind::Cluster) {
            if self.route(execution.caller, keys, effect == Effect::Publishes).is_err() {
                return Err("ERR Script attempted to access a non local key in a cluster node".to_owned());
            }
            // Redis lets a script without flags use other slots, which works only while its primary happens to have them.
            let slot = slot_of(key);
            if *execution.slot.get_or_insert(slot) != slot && !script.has_flag("allow-cross-slot-keys") {
                return Err("ERR Script attempted to access keys that do not hash to the same slot".to_owned());
            }
        }
        execution.has_written |= matches!(effect, Effect::Writes | Effect::Allocates);
        self.apply(execution.primary, &name, arguments)
    }

    /// Runs a command that has passed all checks.
    pub(super) fn apply(&mut self, primary: usize, name: &str, arguments: &[Vec<u8>]) -> Outcome {
        let (now, port, scan_max) = (self.millis, self.primaries[primary].port, self.scan_max);
        let keyspace = &mut self.primaries[primary].keys;
        Ok(match (name, arguments) {
            ("PING", []) => Value::Status("PONG".to_owned()),
            ("TIME", []) => Value::Array(vec![Value::text(now / 1_000), Value::text(now % 1_000 * 1_000)]),
            ("INFO", [_, ..]) => {
                Value::text(arguments.iter().map(|section| self.info(primary, &upper(section))).collect::<String>())
            }
            ("SPUBLISH", [topic, payload]) => Value::count(self.publish(port, topic, payload)),
            ("PUBSUB", [subcommand, topics @ ..]) if upper(subcommand) == "SHARDNUMSUB" => {
                let pair = |topic: &Vec<u8>| {
                    [Value::Bulk(topic.clone()), Value::count(self.connections.subscribers(port, &text(topic)))]
                };
                Value::Array(topics.iter().flat_map(pair).collect())
            }
            ("DEL" | "UNLINK" | "EXISTS", [_, ..]) => {
                let applies = |key: &&Vec<u8>| matches!(keyspace.run(name, key, &[], now, 0), Ok(Value::Integer(1)));
                Value::count(arguments.iter().filter(applies).count())
            }
            ("SCAN", [cursor, option, count]) if upper(option) == "COUNT" => {
                keyspace.scan(integer(cursor)? as u64, scan_max.min(integer(count)? as usize), now)
            }
            ("RENAME", [from, to]) => {
                let is_live = keyspace.contains(from, now);
                let entry = keyspace.remove(from).filter(|_| is_live).ok_or("ERR no such key")?;
                keyspace.insert(to.clone(), entry);
                Value::ok()
            }
            (_, [key, rest @ ..]) => keyspace.run(name, key, rest, now, scan_max)?,
            _ => unknown(name, arguments),
        })
    }

    fn info(&self, primary: usize, section: &str) -> String {
        let id = self.primaries[primary].replication_id;
        let Process { run_id, replicated_bytes, previous_id } = self.primaries[primary].process;
        let role = if self.is_writable_replica { "slave" } else { "master" };
        match section {
            "REPLICATION" => format!(
                "# Replication\r\nrole:{role}\r\nmaster_replid:{id:040x}\r\nmaster_replid2:{previous_id:040x}\r\n"
            ),
            "SERVER" => format!("# Server\r\nrun_id:{run_id:040x}\r\n"),
            "STATS" => format!("# Stats\r\ntotal_net_repl_input_bytes:{replicated_bytes}\r\n"),
            "MEMORY" => {
                let (max, policy) = (self.max_memory, self.memory_policy);
                let used = self.memory_of(primary);
                format!("# Memory\r\nused_memory:{used}\r\nmaxmemory:{max}\r\nmaxmemory_policy:{policy}\r\n")
            }
            "CLUSTER" => format!("# Cluster\r\ncluster_enabled:{}\r\n", u8::from(self.kind == Kind::Cluster)),
            _ => unknown("INFO", &[section.into()]),
        }
    }

    fn describe_slots(&self) -> Outcome {
        if self.kind != Kind::Cluster {
            return Err("ERR This instance has cluster support disabled".to_owned());
        }
        let range = |(first, last, primary): (u16, u16, usize)| {
            let address =
                Value::Array(vec![Value::text("engine"), Value::Integer(self.primaries[primary].port.into())]);
            Value::Array(vec![Value::Integer(first.into()), Value::Integer(last.into()), address])
        };
        Ok(Value::Array(self.slots.ranges().into_iter().map(range).collect()))
    }
}
