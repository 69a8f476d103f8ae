//! The commands on lists.

use std::collections::VecDeque;
use std::ops::Range;

use super::value::{Outcome, Value, integer, unknown};

pub(crate) type List = VecDeque<Vec<u8>>;

/// The items from `first` to `last`. A negative index counts from the end.
pub(crate) fn index_range(first: &[u8], last: &[u8], length: usize) -> Outcome<Range<usize>> {
    let absolute = |index: i64| if index < 0 { index + length as i64 } else { index };
    let start = absolute(integer(first)?).clamp(0, length as i64);
    Ok(start as usize..(absolute(integer(last)?) + 1).clamp(start, length as i64) as usize)
}

fn index(list: &List, index: &[u8]) -> Outcome<Option<usize>> {
    Ok(index_range(index, index, list.len())?.next())
}

pub(crate) fn run(list: &mut List, name: &str, arguments: &[Vec<u8>]) -> Outcome {
    Ok(match (name, arguments) {
        ("RPUSH", [_, ..]) => {
            list.extend(arguments.iter().cloned());
            Value::count(list.len())
        }
        ("LLEN", []) => Value::count(list.len()),
        ("LINDEX", [at]) => Value::optional(index(list, at)?.map(|at| &list[at])),
        ("LSET", [_, _]) if list.is_empty() => return Err("ERR no such key".to_owned()),
        ("LSET", [at, item]) => {
            let at = index(list, at)?.ok_or("ERR index out of range")?;
            list[at].clone_from(item);
            Value::ok()
        }
        ("LRANGE", [first, last]) => Value::list(list.range(index_range(first, last, list.len())?)),
        ("LTRIM", [first, last]) => {
            let kept = index_range(first, last, list.len())?;
            list.truncate(kept.end);
            list.drain(..kept.start);
            Value::ok()
        }
        _ => unknown(name, arguments),
    })
}
