//! A reply as Redis knows it. The link's [`Reply`] does not tell nil from a status, but scripts do.

use wrs_core::shared::Reply;

pub enum Value {
    Nil,
    Integer(i64),
    Bulk(Vec<u8>),
    Status(String),
    Error(String),
    Array(Vec<Value>),
}

impl Value {
    pub fn string_bytes(&self) -> usize {
        match self {
            Value::Bulk(bytes) => bytes.len(),
            Value::Array(items) => items.iter().map(Value::string_bytes).sum(),
            _ => 0,
        }
    }

    pub fn ok() -> Self {
        Value::Status("OK".to_owned())
    }

    pub fn text(text: impl ToString) -> Self {
        Value::Bulk(text.to_string().into_bytes())
    }

    pub fn count(count: usize) -> Self {
        Value::Integer(count as i64)
    }

    pub fn optional(bytes: Option<&Vec<u8>>) -> Self {
        bytes.map_or(Value::Nil, |bytes| Value::Bulk(bytes.clone()))
    }

    pub fn list<'a>(items: impl IntoIterator<Item = &'a Vec<u8>>) -> Self {
        Value::Array(items.into_iter().map(|item| Value::Bulk(item.clone())).collect())
    }
}

impl From<Value> for Reply {
    fn from(value: Value) -> Reply {
        match value {
            Value::Nil | Value::Status(_) => Reply::Other,
            Value::Integer(number) => Reply::Integer(number),
            Value::Bulk(bytes) => Reply::Bytes(bytes.into()),
            Value::Error(error) => Reply::Error(error),
            Value::Array(items) => Reply::Array(items.into_iter().map(Reply::from).collect()),
        }
    }
}

/// The result of a command. An error starts with its code.
pub(crate) type Outcome<T = Value> = Result<T, String>;

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(crate) fn upper(bytes: &[u8]) -> String {
    text(bytes).to_ascii_uppercase()
}

pub(crate) fn integer(bytes: &[u8]) -> Outcome<i64> {
    let number = str::from_utf8(bytes).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| "ERR value is not an integer or out of range".to_owned())
}

/// Fails the test, because a guess could hide a fault in a script.
pub(crate) fn unknown(name: &str, arguments: &[Vec<u8>]) -> ! {
    let arguments: Vec<_> = arguments.iter().map(|argument| text(argument)).collect();
    panic!("the model of Redis does not know {name} {arguments:?}")
}
