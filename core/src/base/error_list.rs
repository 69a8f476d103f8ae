//! Collects the errors in a configuration, so that one run reports them all. As a text, such a list has one error per line.

/// Further errors are dropped.
const ERRORS_MAX: usize = 100;

/// Errors for a person, in the order in which they were found.
#[derive(Clone, Default, Debug)]
pub struct ErrorList(Vec<String>);

impl ErrorList {
    /// Adds one error, or the text of another list.
    pub fn add(&mut self, errors: impl AsRef<str>) {
        let room = ERRORS_MAX.saturating_sub(self.0.len());
        self.0.extend(errors.as_ref().lines().take(room).map(str::to_owned));
    }

    /// Returns the value of a result, or adds its errors.
    pub fn check<T>(&mut self, result: Result<T, String>) -> Option<T> {
        result.map_err(|errors| self.add(errors)).ok()
    }

    /// Whether no error was added.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the errors, one per line.
    pub fn into_text(self) -> String {
        self.0.join("\n")
    }

    /// Returns the value if there is no error.
    ///
    /// # Errors
    /// The text of the list.
    pub fn finish<T>(self, value: T) -> Result<T, String> {
        if self.is_empty() { Ok(value) } else { Err(self.into_text()) }
    }

    /// Like collecting into a `Result`, but it continues after an error.
    pub(crate) fn collect<T>(results: impl Iterator<Item = Result<T, String>>) -> Result<Vec<T>, String> {
        let mut errors = ErrorList::default();
        let values = results.filter_map(|result| errors.check(result)).collect();
        errors.finish(values)
    }

    /// Rewrites each error in the text of a list.
    pub(crate) fn map(errors: &str, rewrite: impl FnMut(&str) -> String) -> String {
        errors.lines().map(rewrite).collect::<Vec<_>>().join("\n")
    }
}
