//! The commands on hashes.

use std::collections::BTreeMap;

use super::value::{Outcome, Value, integer, unknown, upper};

/// Each field comes after a hash of its name. That is the order of a scan, and its cursor.
pub(crate) type Hash = BTreeMap<(u64, Vec<u8>), Vec<u8>>;

pub(crate) fn place(field: &[u8]) -> (u64, Vec<u8>) {
    let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29);
    (field.iter().fold(1, mix) >> 16 | 1, field.to_vec())
}

fn pairs<'a>(entries: impl Iterator<Item = (&'a (u64, Vec<u8>), &'a Vec<u8>)>) -> Value {
    Value::list(entries.flat_map(|((_, field), value)| [field, value]))
}

pub(crate) fn run(hash: &mut Hash, name: &str, arguments: &[Vec<u8>], scan_max: usize) -> Outcome {
    Ok(match (name, arguments) {
        ("HGET", [field]) => Value::optional(hash.get(&place(field))),
        ("HMGET", [_, ..]) => {
            Value::Array(arguments.iter().map(|field| Value::optional(hash.get(&place(field)))).collect())
        }
        ("HSET", [_, ..]) if arguments.len().is_multiple_of(2) => Value::count(
            arguments.chunks(2).filter(|pair| hash.insert(place(&pair[0]), pair[1].clone()).is_none()).count(),
        ),
        ("HSETNX", [field, value]) => {
            let length = hash.len();
            hash.entry(place(field)).or_insert_with(|| value.clone());
            Value::count(hash.len() - length)
        }
        ("HDEL", [_, ..]) => Value::count(arguments.iter().filter_map(|field| hash.remove(&place(field))).count()),
        ("HLEN", []) => Value::count(hash.len()),
        ("HEXISTS", [field]) => Value::Integer(hash.contains_key(&place(field)).into()),
        ("HINCRBY", [field, step]) => {
            let number = hash.get(&place(field)).map_or(Ok(0), |value| integer(value))? + integer(step)?;
            hash.insert(place(field), number.to_string().into_bytes());
            Value::Integer(number)
        }
        ("HGETALL", []) => pairs(hash.iter()),
        ("HKEYS", []) => Value::list(hash.keys().map(|(_, field)| field)),
        ("HVALS", []) => Value::list(hash.values()),
        ("HRANDFIELD", [count]) => Value::list(hash.keys().map(|(_, field)| field).take(integer(count)? as usize)),
        ("HRANDFIELD", [count, option]) if upper(option) == "WITHVALUES" => {
            pairs(hash.iter().take(integer(count)? as usize))
        }
        ("HSCAN", [cursor, options @ ..]) => {
            let count = match options {
                [] => 10,
                [option, count] if upper(option) == "COUNT" => integer(count)? as usize,
                _ => unknown(name, arguments),
            };
            let mut rest = hash.range((integer(cursor)? as u64, Vec::new())..);
            let page = pairs(rest.by_ref().take(count.min(scan_max)));
            Value::Array(vec![Value::text(rest.next().map_or(0, |((cursor, _), _)| *cursor)), page])
        }
        _ => unknown(name, arguments),
    })
}
