//! The methods that a path supports.

/// A set of methods, displayed as the value of an `Allow` header.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Allow(u8);

impl Allow {
    const NAMES: [&'static str; 7] = ["GET", "HEAD", "POST", "DELETE", "OPTIONS", "PUT", "PATCH"];
    /// The response to `OPTIONS *`. It lacks `PUT` and `PATCH`, which depend on the path or the node's settings.
    pub(crate) const ALL: Allow = Allow(0b1_1111);

    /// Adds a route's method. `GET` includes `HEAD`, and every method includes `OPTIONS`.
    pub(crate) fn with(self, method: &str) -> Allow {
        let bits = match method {
            "GET" => 0b1_0011,
            "POST" => 0b1_0100,
            "DELETE" => 0b1_1000,
            "PUT" => 0b11_0000,
            "PATCH" => 0b101_0000,
            _ => 0,
        };
        Allow(self.0 | bits)
    }
}

impl std::fmt::Display for Allow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names = Self::NAMES.iter().enumerate().filter(|(bit, _)| self.0 & (1 << bit) != 0);
        for (count, (_, name)) in names.enumerate() {
            f.write_str(if count == 0 { "" } else { ", " })?;
            f.write_str(name)?;
        }
        Ok(())
    }
}
