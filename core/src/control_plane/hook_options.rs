//! The encoding of a webhook's options in the log and in snapshots.

use bytes::{BufMut, BytesMut};

use super::fields::{Reader, put_blob, put_count};
use crate::webhook::{BasicAuth, BodyFormat, Headers, RequestOptions};

pub(super) fn put_options(out: &mut BytesMut, RequestOptions { headers, basic_auth, format }: &RequestOptions) {
    out.put_u8(u8::from(*format == BodyFormat::Raw));
    put_blob(out, basic_auth.as_ref().map_or("", BasicAuth::expose).as_bytes());
    put_count(out, headers.iter().len());
    for (name, value) in headers.iter() {
        put_blob(out, name.as_bytes());
        put_blob(out, value.as_bytes());
    }
}

pub(super) fn read_options(reader: &mut Reader) -> Option<RequestOptions> {
    let format = if reader.flag()? { BodyFormat::Raw } else { BodyFormat::Json };
    let basic_auth = match read_text(reader)?.as_str() {
        "" => None,
        pair => Some(pair.split_once(':').and_then(|(username, password)| BasicAuth::new(username, password).ok())?),
    };
    let headers = reader.list(1, |reader| Some((read_text(reader)?, read_text(reader)?)))?;
    Some(RequestOptions { headers: Headers::new(headers).ok()?, basic_auth, format })
}

fn read_text(reader: &mut Reader) -> Option<String> {
    String::from_utf8(reader.blob()?.to_vec()).ok()
}
