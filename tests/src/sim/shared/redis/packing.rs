//! The `struct` library of Redis's Lua, without alignment.

use mlua::{Error, IntoLua, Lua, MultiValue, Result, Value};

#[derive(Clone, Copy)]
enum Field {
    Integer {
        size: usize,
        is_signed: bool,
    },
    Double,
    /// With the size 0, the whole string when packing, and as many bytes as the previous value says when unpacking.
    Bytes(usize),
    /// A string that ends with a zero.
    Terminated,
}

/// Returns the fields, each with whether it is big-endian.
fn parse(format: &[u8]) -> Vec<(Field, bool)> {
    let (mut fields, mut is_big, mut letters) = (Vec::new(), false, format.iter().peekable());
    while let Some(letter) = letters.next() {
        let digits = std::iter::from_fn(|| letters.next_if(|letter| letter.is_ascii_digit()));
        let size = digits.map(|digit| usize::from(digit - b'0')).reduce(|size, digit| size * 10 + digit);
        let integer = |size| Field::Integer { size, is_signed: letter.is_ascii_lowercase() };
        let field = match letter {
            b'>' | b'<' => {
                is_big = *letter == b'>';
                continue;
            }
            b' ' => continue,
            b'b' | b'B' => integer(1),
            b'h' | b'H' => integer(2),
            b'i' | b'I' => integer(size.unwrap_or(4)),
            b'l' | b'L' => integer(8),
            b'd' => Field::Double,
            b'c' => Field::Bytes(size.unwrap_or(1)),
            b's' => Field::Terminated,
            _ => panic!("the model of Redis does not know the format {}", char::from(*letter)),
        };
        fields.push((field, is_big));
    }
    fields
}

pub(crate) fn pack(lua: &Lua, (format, values): (Value, MultiValue)) -> Result<Value> {
    let (mut out, mut values) = (Vec::new(), values.into_iter());
    for (field, is_big) in parse(&bytes_of(lua, format)?) {
        let value = values.next().unwrap_or(Value::Nil);
        let (bits, size) = match field {
            Field::Integer { size, .. } => {
                let number = number_of(lua, value)?;
                (if number < 0.0 { number as i64 as u64 } else { number as u64 }, size)
            }
            Field::Double => (number_of(lua, value)?.to_bits(), 8),
            Field::Bytes(size) => {
                let bytes = bytes_of(lua, value)?;
                out.extend(if size == 0 {
                    &bytes
                } else {
                    bytes.get(..size).ok_or(Error::runtime("string too short"))?
                });
                continue;
            }
            Field::Terminated => {
                out.extend(bytes_of(lua, value)?.into_iter().chain([0]));
                continue;
            }
        };
        let (big, little) = (bits.to_be_bytes(), bits.to_le_bytes());
        out.extend_from_slice(if is_big { &big[8 - size..] } else { &little[..size] });
    }
    lua.create_string(out).map(Value::String)
}

pub(crate) fn unpack(lua: &Lua, (format, data, start): (Value, Value, Option<usize>)) -> Result<MultiValue> {
    let (data, mut values) = (bytes_of(lua, data)?, MultiValue::new());
    let mut at = start.unwrap_or(1).checked_sub(1).ok_or_else(|| Error::runtime("offset must be 1 or greater"))?;
    for (field, is_big) in parse(&bytes_of(lua, format)?) {
        let size = match field {
            Field::Double => 8,
            Field::Bytes(0) => number_of(lua, values.pop_back().unwrap_or(Value::Nil))? as usize,
            Field::Integer { size, .. } | Field::Bytes(size) => size,
            Field::Terminated => data.iter().skip(at).take_while(|byte| **byte != 0).count() + 1,
        };
        let bytes = data.get(at..at + size).ok_or_else(|| Error::runtime("data string too short"))?;
        let push = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = || if is_big { bytes.iter().fold(0, push) } else { bytes.iter().rfold(0, push) };
        values.push_back(match field {
            Field::Integer { is_signed: true, .. } => {
                Value::Number(((bits() << (64 - 8 * size)) as i64 >> (64 - 8 * size)) as f64)
            }
            Field::Integer { .. } => Value::Number(bits() as f64),
            Field::Double => Value::Number(f64::from_bits(bits())),
            Field::Bytes(_) => Value::String(lua.create_string(bytes)?),
            Field::Terminated => Value::String(lua.create_string(&bytes[..size - 1])?),
        });
        at += size;
    }
    values.push_back((at + 1).into_lua(lua)?);
    Ok(values)
}

fn number_of(lua: &Lua, value: Value) -> Result<f64> {
    match value {
        Value::Integer(number) => Ok(number as f64),
        Value::Number(number) => Ok(number),
        other => lua.coerce_number(other)?.ok_or_else(|| Error::runtime("struct: number expected")),
    }
}

pub(crate) fn bytes_of(lua: &Lua, value: Value) -> Result<Vec<u8>> {
    Ok(lua.coerce_string(value)?.ok_or_else(|| Error::runtime("string expected"))?.as_bytes().to_vec())
}
