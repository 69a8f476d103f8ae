//! The commands on sorted sets.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

use super::lists::index_range;
use super::value::{Outcome, Value, integer, text, unknown, upper};

/// The score of each member.
pub(crate) type SortedSet = BTreeMap<Vec<u8>, f64>;

type Members<'a> = Box<dyn DoubleEndedIterator<Item = (&'a Vec<u8>, &'a f64)> + 'a>;

fn score(bytes: &[u8]) -> Outcome<f64> {
    text(bytes).parse().map_err(|_| "ERR value is not a valid float".to_owned())
}

fn in_order(set: &SortedSet) -> Vec<(&Vec<u8>, &f64)> {
    let mut members: Vec<_> = set.iter().collect();
    members.sort_by(|a, b| a.1.total_cmp(b.1));
    members
}

fn by_score<'a>(set: &'a SortedSet, min: &[u8], max: &[u8]) -> Outcome<Members<'a>> {
    let bound = |bytes: &[u8]| match bytes {
        [b'(', rest @ ..] => score(rest).map(Bound::Excluded),
        _ => score(bytes).map(Bound::Included),
    };
    let range = (bound(min)?, bound(max)?);
    Ok(Box::new(in_order(set).into_iter().filter(move |(_, score)| range.contains(*score))))
}

fn by_lex<'a>(set: &'a SortedSet, min: &[u8], max: &[u8]) -> Outcome<Members<'a>> {
    let bound = |bytes: &[u8]| match bytes {
        b"-" | b"+" => Ok(Bound::Unbounded),
        [b'[', rest @ ..] => Ok(Bound::Included(rest.to_vec())),
        [b'(', rest @ ..] => Ok(Bound::Excluded(rest.to_vec())),
        _ => Err("ERR min or max not valid string range item".to_owned()),
    };
    let range = (bound(min)?, bound(max)?);
    let is_empty = match &range {
        (Bound::Included(min), Bound::Included(max)) => min > max,
        (Bound::Included(min) | Bound::Excluded(min), Bound::Included(max) | Bound::Excluded(max)) => min >= max,
        _ => min == b"+" || max == b"-",
    };
    if is_empty {
        return Ok(Box::new(std::iter::empty()));
    }
    let first = set.values().next();
    Ok(Box::new(set.range(range).inspect(move |member| assert_eq!(Some(member.1), first, "BYLEX needs equal scores"))))
}

fn range(set: &SortedSet, arguments: &[Vec<u8>]) -> Outcome {
    let (mut by, mut is_reversed, mut has_scores, mut limit) = (String::new(), false, false, [0, -1]);
    let mut words = arguments[2..].iter();
    while let Some(option) = words.next() {
        match upper(option).as_str() {
            option @ ("BYLEX" | "BYSCORE") => by = option.to_owned(),
            "REV" => is_reversed = true,
            "WITHSCORES" => has_scores = true,
            "LIMIT" => limit = [integer(words.next().unwrap())?, integer(words.next().unwrap())?],
            _ => unknown("ZRANGE", arguments),
        }
    }
    let (min, max) = (&arguments[usize::from(is_reversed)], &arguments[usize::from(!is_reversed)]);
    let members: Members<'_> = match by.as_str() {
        "BYLEX" if !has_scores => by_lex(set, min, max)?,
        "BYSCORE" => by_score(set, min, max)?,
        "" if limit == [0, -1] => {
            let indices = index_range(&arguments[0], &arguments[1], set.len())?;
            limit = [indices.start as i64, indices.len() as i64];
            Box::new(in_order(set).into_iter())
        }
        _ => return Err("ERR syntax error".to_owned()),
    };
    let members: Members<'_> = if is_reversed { Box::new(members.rev()) } else { members };
    let mut items = Vec::new();
    for (member, score) in members.skip(limit[0] as usize).take(limit[1] as usize) {
        items.push(Value::Bulk(member.clone()));
        items.extend(has_scores.then(|| Value::text(score)));
    }
    Ok(Value::Array(items))
}

fn add(set: &mut SortedSet, arguments: &[Vec<u8>]) -> Outcome {
    let (options, pairs) = arguments.split_at(arguments.iter().take_while(|argument| score(argument).is_err()).count());
    if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
        return Err("ERR syntax error".to_owned());
    }
    let length = set.len();
    for pair in pairs.chunks(2) {
        let (new, old) = (score(&pair[0])?, set.get(&pair[1]).copied());
        let allows = |option: &Vec<u8>| match upper(option).as_str() {
            "NX" => old.is_none(),
            "XX" => old.is_some(),
            "GT" => old.is_none_or(|old| new > old),
            "LT" => old.is_none_or(|old| new < old),
            _ => unknown("ZADD", arguments),
        };
        if options.iter().all(allows) {
            set.insert(pair[1].clone(), new);
        }
    }
    Ok(Value::count(set.len() - length))
}

pub(crate) fn run(set: &mut SortedSet, name: &str, arguments: &[Vec<u8>]) -> Outcome {
    Ok(match (name, arguments) {
        ("ZADD", _) => add(set, arguments)?,
        ("ZREM", [_, ..]) => Value::count(arguments.iter().filter_map(|member| set.remove(member)).count()),
        ("ZSCORE", [member]) => set.get(member).map_or(Value::Nil, Value::text),
        ("ZCARD", []) => Value::count(set.len()),
        ("ZRANDMEMBER", [count]) => {
            // The choice changes with the size of the set.
            let members = set.keys().cycle().skip(set.len() * 5 / 8);
            Value::list(members.take(set.len().min(integer(count)? as usize)))
        }
        ("ZRANGE", [_, _, ..]) => range(set, arguments)?,
        ("ZLEXCOUNT", [min, max]) => Value::count(by_lex(set, min, max)?.count()),
        ("ZCOUNT", [min, max]) => Value::count(by_score(set, min, max)?.count()),
        ("ZREMRANGEBYLEX" | "ZREMRANGEBYSCORE", [min, max]) => {
            let select = if name == "ZREMRANGEBYLEX" { by_lex } else { by_score };
            let members: Vec<_> = select(set, min, max)?.map(|(member, _)| member.clone()).collect();
            Value::count(members.iter().filter_map(|member| set.remove(member)).count())
        }
        _ => unknown(name, arguments),
    })
}
