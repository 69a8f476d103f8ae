//! The encoding of a webhook's options in the log and in snapshots.

use bytes::{BufMut, BytesMut};

use super::fields::{Reader, put_blob, put_count};
use crate::webhook::{BasicAuth, BodyFormat, Headers, PushOptions, RequestOptions};

/// The bits of the first byte. Push options exist from version 7.
const RAW: u8 = 1;
const PUSH: u8 = 2;

pub(crate) fn put_options(out: &mut BytesMut, RequestOptions { headers, basic_auth, format, push }: &RequestOptions) {
    out.put_u8(if *format == BodyFormat::Raw { RAW } else { 0 } | push.map_or(0, |_| PUSH));
    if let Some(push) = push {
        out.put_u32_le(push.concurrency);
        out.put_u64_le(push.timeout_ms);
    }
    put_blob(out, basic_auth.as_ref().map_or("", BasicAuth::expose).as_bytes());
    put_count(out, headers.iter().len());
    for (name, value) in headers.iter() {
        put_blob(out, name.as_bytes());
        put_blob(out, value.as_bytes());
    }
}

pub(crate) fn read_options(reader: &mut Reader) -> Option<RequestOptions> {
    let flags = reader.u8().filter(|flags| *flags <= RAW | PUSH)?;
    let format = if flags & RAW != 0 { BodyFormat::Raw } else { BodyFormat::Json };
    let push = if flags & PUSH != 0 { Some(read_push(reader)?) } else { None };
    let basic_auth = match read_text(reader)?.as_str() {
        "" => None,
        pair => Some(pair.split_once(':').and_then(|(username, password)| BasicAuth::new(username, password).ok())?),
    };
    let headers = reader.list(1, |reader| Some((read_text(reader)?, read_text(reader)?)))?;
    Some(RequestOptions { headers: Headers::new(headers).ok()?, basic_auth, format, push })
}

fn read_push(reader: &mut Reader) -> Option<PushOptions> {
    let concurrency = Some(u32::from_le_bytes(reader.array()?))
        .filter(|concurrency| PushOptions::CONCURRENCY.contains(concurrency))?;
    Some(PushOptions {
        concurrency,
        timeout_ms: reader.u64().filter(|timeout_ms| PushOptions::TIMEOUT_MS.contains(timeout_ms))?,
    })
}

fn read_text(reader: &mut Reader) -> Option<String> {
    String::from_utf8(reader.blob()?.to_vec()).ok()
}
