//! A map from the names of namespaces, which is built once and then searched several times for each publish.

use std::sync::Arc;

/// Ordered by name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NameTable<V>(Vec<(Arc<str>, V)>);

impl<V> Default for NameTable<V> {
    fn default() -> Self {
        NameTable(Vec::new())
    }
}

impl<V> NameTable<V> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The names are short and mostly differ in their first byte, so this compares them in place instead of calling `memcmp`.
    #[inline]
    fn search(&self, name: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| other.bytes().cmp(name.bytes()))
    }

    pub(crate) fn get_key_value(&self, name: &str) -> Option<(&Arc<str>, &V)> {
        self.0.get(self.search(name).ok()?).map(|(name, value)| (name, value))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&V> {
        self.get_key_value(name).map(|(_, value)| value)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &V)> {
        self.0.iter().map(|(name, value)| (&**name, value))
    }
}

/// The names must be distinct.
impl<K: Into<Arc<str>>, V> FromIterator<(K, V)> for NameTable<V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut entries: Vec<(Arc<str>, V)> = entries.into_iter().map(|(name, value)| (name.into(), value)).collect();
        entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        NameTable(entries)
    }
}
