//! The methods of the released `Pattern`, which has no work queue and is the internal [`Routing`].

use crate::model::pattern::{Pattern, Routing, Rules};

macro_rules! forward {
    ($($name:ident -> $result:ty;)*) => {
        $(pub const fn $name(self) -> $result {
            self.pattern().$name()
        })*
    };
}

#[allow(missing_docs)]
impl Routing {
    forward! {
        rules -> &'static Rules;
        as_str -> &'static str;
        since -> u8;
        has_queue -> bool;
        keeps_history -> bool;
        gives_single_messages -> bool;
        has_requests -> bool;
    }

    pub fn parse(text: &str) -> Option<Self> {
        Pattern::parse(text).filter(|pattern| *pattern != Pattern::WorkQueue).map(Pattern::routing)
    }

    pub fn of_code(code: u8) -> Option<Self> {
        Pattern::of_code(code).map(Pattern::routing)
    }
}
