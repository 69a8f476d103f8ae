//! Replaces a deployment's random log ids, client ids and webhook ids with `<0>`, `<1>` and so on, in the order of their first use.
//!
//! Both deployments thus get the same texts only if their ids correspond one to one. A cursor keeps its offset, as in `<3>-17`.

use serde_json::Value;

const LOG_ID_LENGTH: usize = 8;

#[derive(Clone, Default)]
pub(crate) struct Aliases(Vec<String>);

/// `rest` is the text after the word.
fn is_id(word: &str, rest: &str) -> bool {
    match word.len() {
        LOG_ID_LENGTH => matches!(rest.as_bytes(), [b'-', b'0'..=b'9', ..]),
        16 | 32 => word.bytes().all(|byte| byte.is_ascii_hexdigit()),
        _ => false,
    }
}

impl Aliases {
    /// Replaces the ids in all strings of a value.
    pub(crate) fn apply(&mut self, value: &mut Value) {
        match value {
            Value::String(text) if text.len() > LOG_ID_LENGTH => *text = self.replace_ids(text),
            Value::Array(items) => {
                for item in items {
                    self.apply(item);
                }
            }
            Value::Object(fields) => {
                for field in fields.values_mut() {
                    self.apply(field);
                }
            }
            _ => {}
        }
    }

    fn replace_ids(&mut self, mut text: &str) -> String {
        let mut replaced = String::with_capacity(text.len());
        while let Some(start) = text.find(|character: char| character.is_ascii_alphanumeric()) {
            let (separator, rest) = text.split_at(start);
            let length = rest.bytes().take_while(u8::is_ascii_alphanumeric).count();
            let (word, rest) = rest.split_at(length);
            replaced += separator;
            if is_id(word, rest) {
                replaced += &format!("<{}>", self.number_of(word));
            } else {
                replaced += word;
            }
            text = rest;
        }
        replaced + text
    }

    fn number_of(&mut self, id: &str) -> usize {
        self.0.iter().position(|known| known == id).unwrap_or_else(|| {
            self.0.push(id.to_owned());
            self.0.len() - 1
        })
    }

    /// Replaces the aliases in a text with this deployment's ids.
    pub(crate) fn resolve(&self, text: &str) -> String {
        let mut parts = text.split('<');
        let mut resolved = parts.next().unwrap().to_owned();
        for part in parts {
            let (number, rest) = part.split_once('>').unwrap();
            resolved += &self.0[number.parse::<usize>().unwrap()];
            resolved += rest;
        }
        resolved
    }
}
