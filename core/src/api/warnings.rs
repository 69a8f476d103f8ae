//! The warnings of one response, such as those about a field that was ignored or a value that was clamped.
//!
//! A request without warnings allocates nothing here. For any other, the text is bounded.

use bytes::{BufMut, Bytes, BytesMut};

use super::response::put_json_text;

/// The response header for warnings that the body cannot carry.
pub(crate) const WARNING_HEADER: &str = "WRS-Warning";
/// The maximum number of warnings in one response.
const WARNINGS_MAX: usize = 8;

/// The warnings for one response.
#[derive(Default, Debug)]
pub(crate) struct Warnings {
    sentences: Vec<String>,
    /// Whether the response's body is a stream or belongs to another client.
    needs_headers: bool,
}

impl Warnings {
    pub(super) fn in_headers_if(self, needs_headers: bool) -> Self {
        Warnings { needs_headers, ..self }
    }

    pub(super) fn is_full(&self) -> bool {
        self.sentences.len() == WARNINGS_MAX
    }

    pub(crate) fn into_sentences(self) -> Vec<String> {
        self.sentences
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sentences.is_empty()
    }

    pub(crate) fn needs_headers(&self) -> bool {
        self.needs_headers
    }

    /// The values of [`WARNING_HEADER`], in printable ASCII.
    pub(crate) fn headers(&self) -> impl Iterator<Item = String> {
        let printable = |c: char| if c == ' ' || c.is_ascii_graphic() { c } else { '?' };
        self.sentences.iter().map(move |sentence| sentence.chars().map(printable).collect())
    }

    /// What replaces the closing brace of a JSON object to add the field `warnings`.
    pub(crate) fn object_end(&self) -> Bytes {
        let mut end = BytesMut::new();
        for (index, sentence) in self.sentences.iter().enumerate() {
            end.put_slice(if index == 0 { b",\"warnings\":[" } else { b"," });
            put_json_text(&mut end, sentence);
        }
        end.put_slice(if self.is_empty() { b"}" } else { b"]}" });
        end.freeze()
    }

    pub(crate) fn push(&mut self, sentence: String) {
        if !self.is_full() && !self.sentences.contains(&sentence) {
            self.sentences.push(sentence);
        }
    }

    pub(crate) fn merge(&mut self, other: Warnings) {
        self.needs_headers |= other.needs_headers;
        other.sentences.into_iter().for_each(|sentence| self.push(sentence));
    }
}
