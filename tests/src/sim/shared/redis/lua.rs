//! Runs scripts in Lua 5.1, and converts between its values and replies as Redis does.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use mlua::{Function, Lua, LuaOptions, MultiValue, StdLib, Table};
use sha1::{Digest, Sha1};

use super::packing;
use super::value::{Value, text};

const FLAGS: [&str; 4] = ["no-writes", "allow-oom", "allow-stale", "allow-cross-slot-keys"];

pub(crate) struct Script {
    pub sha: String,
    /// `None` if it does not start with `#!lua`.
    flags: Option<Vec<String>>,
    function: Function,
}

/// What a script asks of its server.
pub(crate) enum Request<'a> {
    Run(&'a [Vec<u8>]),
    /// `redis.acl_check_cmd`. The reply is 1 or 0.
    Check(&'a [Vec<u8>]),
}

struct Interpreter {
    lua: Lua,
    globals: Table,
    runner: Function,
    /// By their source.
    scripts: RefCell<BTreeMap<Vec<u8>, Rc<Script>>>,
}

thread_local! {
    /// Scripts cannot keep state in it, so all servers share it.
    static INTERPRETER: Interpreter = Interpreter::new().unwrap();
}

fn sha1_hex(bytes: &[u8]) -> String {
    Sha1::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Interpreter {
    fn new() -> mlua::Result<Self> {
        let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::new().catch_rust_panics(false))?;
        let sha1 = lua.create_function(|lua, value| Ok(sha1_hex(&packing::bytes_of(lua, value)?)))?;
        let functions = (lua.create_function(packing::pack)?, lua.create_function(packing::unpack)?, sha1);
        let (globals, runner) = lua.load(include_str!("sandbox.lua")).set_name("@sandbox").call(functions)?;
        Ok(Interpreter { lua, globals, runner, scripts: RefCell::default() })
    }

    fn compile(&self, source: &[u8]) -> Script {
        let header = if source.starts_with(b"#!") { source.split(|byte| *byte == b'\n').next().unwrap() } else { &[] };
        let flags = text(header).strip_prefix("#!lua").map(|rest| {
            let flags = rest.trim().trim_start_matches("flags=").split_terminator(',');
            flags.inspect(|flag| assert!(FLAGS.contains(flag), "unknown flag {flag}")).map(String::from).collect()
        });
        let chunk = self.lua.load(&source[header.len()..]).set_name("@user_script");
        let function = chunk.set_environment(self.globals.clone()).into_function();
        Script { sha: sha1_hex(source), flags, function: function.unwrap_or_else(|error| panic!("{error}")) }
    }
}

impl Script {
    pub(crate) fn load(source: &[u8]) -> Rc<Script> {
        INTERPRETER.with(|interpreter| {
            let mut scripts = interpreter.scripts.borrow_mut();
            if !scripts.contains_key(source) {
                scripts.insert(source.to_vec(), Rc::new(interpreter.compile(source)));
            }
            scripts[source].clone()
        })
    }

    pub(crate) fn declares_flags(&self) -> bool {
        self.flags.is_some()
    }

    pub(crate) fn has_flag(&self, flag: &str) -> bool {
        self.flags.iter().flatten().any(|own| own == flag)
    }

    /// An error of Lua fails the test. An error of a command is the script's reply.
    pub(crate) fn run(
        &self,
        keys: &[Vec<u8>],
        arguments: &[Vec<u8>],
        server: &mut dyn FnMut(Request<'_>) -> Value,
    ) -> Value {
        let result = INTERPRETER.with(|Interpreter { lua, runner, .. }| {
            let (keys, arguments) = (to_lua(lua, Value::list(keys))?, to_lua(lua, Value::list(arguments))?);
            lua.scope(|scope| {
                let host = scope.create_function_mut(|lua, (is_check, words): (bool, MultiValue)| {
                    let words = words.iter().map(to_argument).collect::<mlua::Result<Vec<_>>>()?;
                    to_lua(lua, server(if is_check { Request::Check(&words) } else { Request::Run(&words) }))
                })?;
                from_lua(runner.call((&self.function, keys, arguments, host))?)
            })
        });
        let keys = || keys.iter().map(|key| text(key)).collect::<Vec<_>>();
        result.unwrap_or_else(|error| panic!("a script on {:?} has failed: {error}", keys()))
    }
}

fn to_argument(value: &mlua::Value) -> mlua::Result<Vec<u8>> {
    // From here on, Redis writes a number with an exponent.
    const PLAIN_MAX: i64 = 100_000_000_000_000_000;
    match value {
        mlua::Value::String(bytes) => Ok(bytes.as_bytes().to_vec()),
        mlua::Value::Integer(number) if number.abs() < PLAIN_MAX => Ok(number.to_string().into_bytes()),
        mlua::Value::Integer(number) => Ok(format!("{number:e}").into_bytes()),
        mlua::Value::Number(number) => Ok(format!("{number:?}").into_bytes()),
        _ => Err(mlua::Error::runtime("Lua redis lib command arguments must be strings or integers")),
    }
}

fn to_lua(lua: &Lua, value: Value) -> mlua::Result<mlua::Value> {
    Ok(match value {
        Value::Nil => mlua::Value::Boolean(false),
        Value::Integer(number) => mlua::Value::Number(number as f64),
        Value::Bulk(bytes) => mlua::Value::String(lua.create_string(bytes)?),
        Value::Status(status) => mlua::Value::Table(lua.create_table_from([("ok", status)])?),
        Value::Error(error) => mlua::Value::Table(lua.create_table_from([("err", error)])?),
        Value::Array(items) => {
            let items = items.into_iter().map(|item| to_lua(lua, item)).collect::<mlua::Result<Vec<_>>>()?;
            mlua::Value::Table(lua.create_sequence_from(items)?)
        }
    })
}

fn from_lua(value: mlua::Value) -> mlua::Result<Value> {
    Ok(match value {
        mlua::Value::Boolean(true) => Value::Integer(1),
        mlua::Value::Integer(number) => Value::Integer(number),
        mlua::Value::Number(number) => Value::Integer(number as i64),
        mlua::Value::String(bytes) => Value::Bulk(bytes.as_bytes().to_vec()),
        mlua::Value::Table(table) => match (table.raw_get("err")?, table.raw_get("ok")?) {
            (Some(error), _) => Value::Error(error),
            (None, Some(status)) => Value::Status(status),
            // An array ends before its first nil.
            (None, None) => {
                Value::Array(table.sequence_values().map(|item| from_lua(item?)).collect::<mlua::Result<_>>()?)
            }
        },
        _ => Value::Nil,
    })
}
