//! Recognizes numbers of milliseconds that were probably meant as seconds.

/// What a duration is used for. This decides which numbers without a unit are suspicious.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scale {
    /// Usually minutes or more, such as a time to live.
    Long,
    /// Usually seconds, such as the wait of a long poll.
    Medium,
    /// Often a fraction of a second.
    Short,
}

impl Scale {
    fn suggests_seconds(self, number: u64) -> bool {
        match self {
            // Such as 3600 and 86400: whole tens of minutes if they are seconds, and odd values otherwise.
            Scale::Long => (1..1_000).contains(&number) || number.is_multiple_of(600) && !number.is_multiple_of(1_000),
            Scale::Medium => (1..=60).contains(&number),
            Scale::Short => (1..10).contains(&number),
        }
    }

    /// If a number without a unit is suspicious, the words that follow the name of its field in a warning.
    pub(crate) fn warning(self, number: u64) -> Option<String> {
        self.suggests_seconds(number).then(|| {
            format!(
                "has no unit and was read as {number} milliseconds. Write \"{number}s\" for seconds, or \"{number}ms\" to \
                 confirm"
            )
        })
    }
}
