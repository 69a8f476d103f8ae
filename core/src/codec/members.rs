//! Extracts fields from a request body, which is a JSON object or a form.
//!
//! The caller names the fields that it wants, and all others are skipped. Values are returned as text for the caller to
//! interpret, so `5`, `"5"` and the form value `5` are equivalent. A wanted field that occurs twice, in any spelling, is
//! rejected, because two parsers could choose different values.

use std::borrow::Cow;
use std::fmt;

use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};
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

/// How a body is written.
pub(crate) enum Notation<'b> {
    Empty,
    Form(Query<'b>),
    /// Any other text, which [`try_for_each`] refuses unless it is an object.
    Json(&'b str),
}

impl<'b> Notation<'b> {
    pub(crate) fn of(body: &'b str, may_be_form: bool) -> Result<Self, BodyFault> {
        match text::trim(body) {
            "" => Ok(Notation::Empty),
            json if !may_be_form || json.starts_with('{') || !json.contains('=') => Ok(Notation::Json(json)),
            form if form.matches('&').count() >= QUERY_PARAMETERS_MAX => Err(BodyFault::TooManyFields),
            form => Ok(Notation::Form(Query::new(form))),
        }
    }
}

/// Returns the values of the named fields as text, with `None` for each that is missing, `null` or empty. An empty body counts as
/// an empty object. If `may_be_form` is set, the body may be a form instead.
pub(crate) fn read<const N: usize>(
    body: &[u8],
    may_be_form: bool,
    names: [&'static str; N],
) -> Result<[Option<String>; N], BodyFault> {
    let body = text::decode(body).map_err(BodyFault::NotText)?;
    let mut values = [const { None }; N];
    match Notation::of(&body, may_be_form)? {
        Notation::Empty => {}
        Notation::Form(form) => {
            for (name, value) in form.pairs().filter(|(_, value)| !value.is_empty()) {
                store(&names, &mut values, &name, value.into_owned()).map_err(BodyFault::Twice)?;
            }
        }
        Notation::Json(object) => values = raw(object, names)?.map(|value| text_of(value?)),
    }
    Ok(values)
}

/// Returns the named fields of a JSON object verbatim, with `None` for each that is missing.
pub(crate) fn raw<'j, const N: usize>(
    object: &'j str,
    names: [&'static str; N],
) -> Result<[Option<&'j RawValue>; N], BodyFault> {
    let mut values = [None; N];
    try_for_each(object, |name, value| store(&names, &mut values, name, value)).map(|()| values)
}

/// Stores the value of a wanted field. Fails with its name if it has one already.
fn store<T>(names: &[&'static str], values: &mut [Option<T>], name: &str, value: T) -> Result<(), &'static str> {
    match position_of_name(names, name).and_then(|index| names.get(index).zip(values.get_mut(index))) {
        Some((name, place)) => place.replace(value).map_or(Ok(()), |_| Err(*name)),
        None => Ok(()),
    }
}

/// Calls `visit` with the name and the value of each field of an object. It fails with the name of a field that is repeated.
#[inline]
pub(crate) fn try_for_each<'j>(
    object: &'j str,
    visit: impl FnMut(&str, &'j RawValue) -> Result<(), &'static str>,
) -> Result<(), BodyFault> {
    if !object.starts_with('{') {
        return Err(if object.starts_with("'{") { BodyFault::Unquoted } else { BodyFault::NotObject });
    }
    let mut json = serde_json::Deserializer::from_str(object);
    EachField(visit).deserialize(&mut json).and_then(|()| json.end()).map_err(|error| match object.contains('"') {
        true => BodyFault::Malformed(error.to_string()),
        false => BodyFault::Unquoted,
    })
}

struct EachField<F>(F);

impl<'de, F: FnMut(&str, &'de RawValue) -> Result<(), &'static str>> DeserializeSeed<'de> for EachField<F> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, object: D) -> Result<(), D::Error> {
        object.deserialize_map(self)
    }
}

impl<'de, F: FnMut(&str, &'de RawValue) -> Result<(), &'static str>> Visitor<'de> for EachField<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<(), A::Error> {
        while let Some(Text(name)) = object.next_key()? {
            self.0(&name, object.next_value()?)
                .map_err(|name| A::Error::custom(format_args!("the field \"{name}\" appears more than once")))?;
        }
        Ok(())
    }
}

/// Reads `{"LIST":[{…},…]}` in one pass, where [`try_for_each`] needs one for each level. `new` starts an object, and `add` gives it
/// a field. Returns `None` for any other text, if `add` returns false, and unless the list has 1 to `len_max` objects.
pub(crate) fn listed_objects<'j, T>(
    object: &'j str,
    (list, len_max): (&'static str, usize),
    new: impl Fn() -> T,
    add: impl Fn(&mut T, &str, &'j RawValue) -> bool,
) -> Option<SmallVec<T, 1>> {
    let (mut json, mut objects) = (serde_json::Deserializer::from_str(object), SmallVec::new());
    json.deserialize_map(OnlyField(list, ObjectList { objects: &mut objects, len_max, new, add })).ok()?;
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
        match object.next_key()? {
            Some(Text(name)) if name == self.0 => object.next_value_seed(self.1),
            _ => Err(A::Error::missing_field(self.0)),
        }
    }
}

/// The objects are built in place, because they are large.
struct ObjectList<'o, T, N, F> {
    objects: &'o mut SmallVec<T, 1>,
    len_max: usize,
    new: N,
    add: F,
}

impl<'de, T, N: Fn() -> T, F: Fn(&mut T, &str, &'de RawValue) -> bool> DeserializeSeed<'de>
    for ObjectList<'_, T, N, F>
{
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, list: D) -> Result<(), D::Error> {
        list.deserialize_seq(self)
    }
}

impl<'de, T, N: Fn() -> T, F: Fn(&mut T, &str, &'de RawValue) -> bool> Visitor<'de> for ObjectList<'_, T, N, F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let ObjectList { objects, len_max, new, add } = self;
        for count in 1..=len_max {
            let field = |name: &str, value| {
                if objects.len() < count {
                    objects.push(new());
                }
                objects.last_mut().is_some_and(|object| add(object, name, value)).then_some(()).ok_or("")
            };
            match list.next_element_seed(EachField(field))? {
                None => break,
                Some(()) if objects.len() < count => return Err(A::Error::custom("an empty object")),
                Some(()) => {}
            }
        }
        // The deserializer refuses a list with elements that are left unread.
        Ok(())
    }
}

/// Allocates only for a string with escapes.
#[derive(serde::Deserialize)]
struct Text<'j>(#[serde(borrow)] Cow<'j, str>);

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

/// Returns the content of a string. Returns `None` for any other value, and for invalid Unicode.
#[inline]
pub(crate) fn string(json: &RawValue) -> Option<Cow<'_, str>> {
    // It is valid JSON, so a string without escapes is the text between its quotes.
    match json.get().strip_prefix('"')?.strip_suffix('"')? {
        text if memchr::memchr(b'\\', text.as_bytes()).is_none() => Some(Cow::Borrowed(text)),
        _ => serde_json::from_str(json.get()).ok().map(Cow::Owned),
    }
}

/// Returns the content of a string, or the JSON text of any other value. Returns `None` for `null` and for an empty string.
fn text_of(json: &RawValue) -> Option<String> {
    let text = string(json).unwrap_or(Cow::Borrowed(json.get()));
    (!text.is_empty() && json.get() != "null").then(|| text.into_owned())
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
