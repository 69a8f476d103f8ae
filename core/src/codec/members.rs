//! Extracts fields from a request body, which is a JSON object or a form.
//!
//! The caller names the fields that it wants, and all others are skipped. Values are returned as text for the caller to
//! interpret, so `5`, `"5"` and the form value `5` are equivalent. A wanted field that occurs twice, in any spelling, is
//! rejected, because two parsers could choose different values.

use std::fmt;

use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use smallvec::SmallVec;

use super::http::{QUERY_PARAMETERS_MAX, Query};
use crate::base::text::{self, NotText, position_of_name};

/// Why the fields of a body cannot be read. `Display` gives a sentence for the client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BodyFault {
    /// The body is neither UTF-8 nor valid in the encoding of its byte order mark.
    NotText(NotText),
    /// The body is neither a JSON object nor, where that is allowed, a form.
    NotObject,
    /// The body looks like a JSON object whose quotes were removed by a shell.
    Unquoted,
    /// The JSON is malformed, as described.
    Malformed(String),
    /// This form field occurs twice.
    Twice(&'static str),
    /// A form of more than [`QUERY_PARAMETERS_MAX`] fields.
    TooManyFields,
}

impl fmt::Display for BodyFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BodyFault::NotText(why) => write!(f, "The body is {why}."),
            BodyFault::NotObject => f.write_str("The body is not a JSON object."),
            BodyFault::Unquoted => f.write_str(
                "The body is malformed: JSON needs double quotes around keys and strings. The shell may have removed them; on \
                 Windows, write each as \\\".",
            ),
            BodyFault::Malformed(why) => write!(f, "The body is malformed: {why}."),
            BodyFault::Twice(name) => write!(f, "The field \"{name}\" appears more than once."),
            BodyFault::TooManyFields => write!(f, "The form has more than {QUERY_PARAMETERS_MAX} fields."),
        }
    }
}

impl std::error::Error for BodyFault {}

/// Returns the values of the named fields as text, with `None` for each that is missing, `null` or empty. An empty body counts as
/// an empty object. If `may_be_form` is set, the body may be a form instead.
pub(crate) fn read<const N: usize>(
    body: &[u8],
    may_be_form: bool,
    names: [&'static str; N],
) -> Result<[Option<String>; N], BodyFault> {
    let body = text::decode(body).map_err(BodyFault::NotText)?;
    let body = text::trim(&body);
    match body {
        "" => Ok([const { None }; N]),
        _ if may_be_form && !body.starts_with('{') && body.contains('=') => of_fields(Query::new(body), names),
        _ => Ok(raw(body, names)?.map(|value| text_of(value?.get()))),
    }
}

/// Returns the named fields of a JSON object verbatim, with `None` for each that is missing.
pub(crate) fn raw<'j, const N: usize>(
    object: &'j str,
    names: [&'static str; N],
) -> Result<[Option<&'j RawValue>; N], BodyFault> {
    raw_and_unknown(object, names).map(|(values, _)| values)
}

/// Like [`raw`], and also returns whether the object has other fields.
pub(crate) fn raw_and_unknown<'j, const N: usize>(
    object: &'j str,
    names: [&'static str; N],
) -> Result<([Option<&'j RawValue>; N], bool), BodyFault> {
    if !object.starts_with('{') {
        return Err(if object.starts_with("'{") { BodyFault::Unquoted } else { BodyFault::NotObject });
    }
    let mut json = serde_json::Deserializer::from_str(object);
    let members = json.deserialize_map(Members(&names)).and_then(|members| json.end().map(|()| members));
    members.map_err(|error| match object.contains('"') {
        true => BodyFault::Malformed(error.to_string()),
        false => BodyFault::Unquoted,
    })
}

/// The named fields of each object in a list.
pub(crate) type Objects<'j, const N: usize> = SmallVec<[Option<&'j RawValue>; N], 1>;

/// Reads `{"LIST":[{…},…]}` in one pass, where [`raw`] needs one for each level. Returns `None` for any other text, for an unknown
/// field, and unless the list has 1 to `len_max` objects.
pub(crate) fn listed_objects<'j, const N: usize>(
    object: &'j str,
    list: &'static str,
    names: [&'static str; N],
    len_max: usize,
) -> Option<Objects<'j, N>> {
    let mut json = serde_json::Deserializer::from_str(object);
    let objects = json.deserialize_map(OnlyField(list, ObjectList { names: &names, len_max })).ok()?;
    (json.end().is_ok() && !objects.is_empty()).then_some(objects)
}

/// A visitor for an object that has exactly the field with this name.
struct OnlyField<S>(&'static str, S);

impl<'de, S: DeserializeSeed<'de>> Visitor<'de> for OnlyField<S> {
    type Value = S::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<S::Value, A::Error> {
        // The deserializer refuses an object with fields that are left unread.
        match object.next_key_seed(FieldIndex(&[self.0]))?.flatten() {
            Some(_) => object.next_value_seed(self.1),
            None => Err(A::Error::missing_field(self.0)),
        }
    }
}

struct ObjectList<'n, const N: usize> {
    names: &'n [&'static str; N],
    len_max: usize,
}

impl<'de, const N: usize> DeserializeSeed<'de> for ObjectList<'_, N> {
    type Value = Objects<'de, N>;

    fn deserialize<D: Deserializer<'de>>(self, list: D) -> Result<Self::Value, D::Error> {
        list.deserialize_seq(self)
    }
}

impl<'de, const N: usize> Visitor<'de> for ObjectList<'_, N> {
    type Value = Objects<'de, N>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut objects = Objects::new();
        while let Some((fields, has_unknown)) = list.next_element_seed(Members(self.names))? {
            if has_unknown || objects.len() == self.len_max {
                return Err(A::Error::custom("an unknown field, or too many objects"));
            }
            objects.push(fields);
        }
        Ok(objects)
    }
}

/// Calls `visit` with the name and the JSON text of each field of an object, up to its first syntax error.
pub(crate) fn for_each(object: &str, visit: impl FnMut(&str, &str)) {
    if object.starts_with('{') {
        _ = serde_json::Deserializer::from_str(object).deserialize_map(EachMember(visit));
    }
}

struct EachMember<F>(F);

impl<'de, F: FnMut(&str, &str)> Visitor<'de> for EachMember<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<(), A::Error> {
        while let Some((Text(name), value)) = object.next_entry::<Text<'de>, &RawValue>()? {
            self.0(&name, value.get());
        }
        Ok(())
    }
}

/// Allocates only for a string with escapes.
#[derive(serde::Deserialize)]
struct Text<'j>(#[serde(borrow)] std::borrow::Cow<'j, str>);

/// Calls `accepts` with each element of a list of strings, until it returns false. Returns whether it has accepted all.
pub(crate) fn all_strings(list: &str, accepts: impl FnMut(&str) -> bool) -> bool {
    serde_json::Deserializer::from_str(list).deserialize_seq(AllStrings(accepts)).is_ok()
}

struct AllStrings<F>(F);

impl<'de, F: FnMut(&str) -> bool> Visitor<'de> for AllStrings<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<(), A::Error> {
        while let Some(Text(text)) = list.next_element()? {
            if !self.0(&text) {
                return Err(A::Error::custom("a string that is not accepted"));
            }
        }
        Ok(())
    }
}

/// Like [`read`], for the fields of a form, or the parameters of a query.
pub(crate) fn of_fields<const N: usize>(
    fields: Query<'_>,
    names: [&'static str; N],
) -> Result<[Option<String>; N], BodyFault> {
    if fields.raw().bytes().filter(|&b| b == b'&').count() >= QUERY_PARAMETERS_MAX {
        return Err(BodyFault::TooManyFields);
    }
    let mut values = [const { None }; N];
    for (field, value) in fields.pairs().filter(|(_, value)| !value.is_empty()) {
        if let Some(index) = position_of_name(&names, &field)
            && let Some((name, place)) = names.get(index).zip(values.get_mut(index))
            && place.replace(value.into_owned()).is_some()
        {
            return Err(BodyFault::Twice(name));
        }
    }
    Ok(values)
}

/// A visitor that collects the named fields of an object.
struct Members<'n, const N: usize>(&'n [&'static str; N]);

impl<'de, const N: usize> DeserializeSeed<'de> for Members<'_, N> {
    type Value = ([Option<&'de RawValue>; N], bool);

    fn deserialize<D: Deserializer<'de>>(self, object: D) -> Result<Self::Value, D::Error> {
        object.deserialize_map(self)
    }
}

impl<'de, const N: usize> Visitor<'de> for Members<'_, N> {
    type Value = ([Option<&'de RawValue>; N], bool);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let (mut values, mut has_unknown) = ([const { None }; N], false);
        while let Some(index) = object.next_key_seed(FieldIndex(self.0))? {
            let place = index.and_then(|index| Some((self.0.get(index)?, values.get_mut(index)?)));
            let Some((name, value)) = place else {
                object.next_value::<IgnoredAny>()?;
                has_unknown = true;
                continue;
            };
            if value.is_some() {
                return Err(A::Error::custom(format_args!("the field \"{name}\" appears more than once")));
            }
            *value = Some(object.next_value()?);
        }
        Ok((values, has_unknown))
    }
}

/// Returns the content of a string, or the JSON text of any other value. Returns `None` for `null` and for an empty string.
fn text_of(json: &str) -> Option<String> {
    let text = if json.starts_with('"') { serde_json::from_str(json).ok() } else { None };
    let text = text.unwrap_or_else(|| json.to_owned());
    (!text.is_empty() && json != "null").then_some(text)
}

/// Reads a field's name, and returns its index among the wanted names.
struct FieldIndex<'n>(&'n [&'static str]);

impl<'de> DeserializeSeed<'de> for FieldIndex<'_> {
    type Value = Option<usize>;

    fn deserialize<D: Deserializer<'de>>(self, name: D) -> Result<Self::Value, D::Error> {
        name.deserialize_str(self)
    }
}

impl Visitor<'_> for FieldIndex<'_> {
    type Value = Option<usize>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        Ok(position_of_name(self.0, name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn ab(body: impl AsRef<[u8]>, may_be_form: bool) -> Result<String, String> {
        let members = read(body.as_ref(), may_be_form, ["aB", "b"]).map_err(|fault| fault.to_string())?;
        Ok(members.map(|member| member.unwrap_or("-".to_owned())).join(" "))
    }

    #[test]
    fn a_field_yields_its_text_in_any_notation() {
        for (body, texts) in [
            (&br#"{"aB":"x","b":5}"#[..], "x 5"),
            (br#" {"b" : 5.0 , "a\u0062":"\u0078", "c":{"b":1}, "d":1e999} "#, "x 5.0"),
            (br#"{"A_B":true,"B":["x", 1]}"#, r#"true ["x", 1]"#),
            (br#"{"ab":null,"b":""}"#, "- -"),
            (b"\xEF\xBB\xBF{\"aB\":1}\r\n", "1 -"),
            (b"\xFF\xFE{\0\"\0b\0\"\0:\x001\0}\0", "- 1"),
            (b"", "- -"),
            (b" \n", "- -"),
        ] {
            assert_eq!(ab(body, false).as_deref(), Ok(texts), "{body:?}");
            assert_eq!(ab(body, true).as_deref(), Ok(texts), "{body:?}");
        }
    }

    #[test]
    fn a_form_is_equivalent_to_json_where_forms_are_allowed() {
        assert_eq!(ab("b=1+2&A-b=%C3%BC&c=3&b=\n", true).as_deref(), Ok("\u{fc} 1 2"));
        assert!(ab("aB=1", false).unwrap_err().contains("JSON object"));
        assert!(ab("aB=1&ab=2", true).unwrap_err().contains("\"aB\" appears more than once"));
        let many = "x=1&".repeat(QUERY_PARAMETERS_MAX);
        assert!(ab(format!("{many}b=1"), true).unwrap_err().contains("more than 64 fields"));
    }

    #[test]
    fn an_invalid_body_is_refused_with_the_reason() {
        let deep = "[".repeat(60_000);
        for (body, why) in [
            (&br#"{"b":1,"b":1}"#[..], "\"b\" appears more than once"),
            (br#"{"ab":null,"aB":1}"#, "\"aB\" appears more than once"),
            (br#"{"b":1} x"#, "malformed"),
            (br#"{"b":1,}"#, "malformed"),
            (br#"{"b":01}"#, "malformed"),
            (br#"{"b":"#, "malformed"),
            (b"{b:echo}", "on Windows"),
            (b"'{b:echo}'", "on Windows"),
            (b"[1]", "not a JSON object"),
            (br#"["b"]"#, "not a JSON object"),
            (b"null", "not a JSON object"),
            (b"{\"b\":\"\xFF\"}", "not UTF-8 text (byte 7)"),
            (deep.as_bytes(), "not a JSON object"),
            (format!("{{\"b\":{deep}").as_bytes(), "malformed"),
        ] {
            let error = ab(body, false).unwrap_err();
            assert!(error.contains(why) && error.ends_with('.'), "{error}");
        }
    }

    proptest! {
        #[test]
        fn any_body_is_read_or_refused(bytes: Vec<u8>, text in "[{}\":,a-c0-9=& ]{0,20}") {
            for body in [&bytes, text.as_bytes()] {
                let (json_only, or_form) = (ab(body, false), ab(body, true));
                prop_assert!(json_only.is_err() || json_only == or_form, "allowing forms changed how JSON is read");
                for error in [json_only, or_form].into_iter().filter_map(Result::err) {
                    prop_assert!(error.ends_with('.'), "{error}");
                }
            }
            let is_object = serde_json::from_str::<serde_json::Map<_, _>>(&text).is_ok();
            prop_assert!(is_object || text.trim().is_empty() || ab(&text, false).is_err());
        }
    }
}
