//! The types with which options and their tables are declared.

use crate::base::text::Letters;

/// An option: a query parameter, or a field of a body or a frame.
#[derive(Clone, Copy, Debug)]
pub struct Opt {
    /// Clients may write it in any case, and with any `-` and `_`.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// Whether an empty value is an error, so that a script's unset variable is noticed. Otherwise it counts as missing.
    pub(super) needs_value: bool,
    /// A hash of the name. Comparing it is cheaper than comparing the name.
    pub(super) id: u64,
}

impl Opt {
    pub(super) const fn new(name: &'static str, kind: Kind) -> Self {
        // FNV-1a
        let (mut id, mut rest) = (0xCBF2_9CE4_8422_2325_u64, name.as_bytes());
        while let [byte, tail @ ..] = rest {
            (id, rest) = ((id ^ *byte as u64).wrapping_mul(0x100_0000_01B3), tail);
        }
        Opt { name, kind, needs_value: false, id }
    }

    pub(super) const fn needing_value(self) -> Self {
        Opt { needs_value: true, ..self }
    }
}

/// The type of an option.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// A text, which the route's parser may interpret further.
    Text,
    /// A value that the route's parser takes in any JSON type.
    Json,
    /// A boolean. In a query, the name alone means true.
    Switch,
    /// A whole number.
    Count(Bounds),
    /// A duration with a unit.
    Duration(Bounds),
    /// A short duration, for which a bare number is in milliseconds.
    Wait(Bounds),
    /// A time with an offset.
    Time,
    /// The group of a task.
    Group,
    /// The priority of a task, which may be negative.
    Priority,
    /// Where a subscriber starts. Messages are lost if it is ignored.
    Position,
    /// An object with fields of its own.
    Object(&'static Table),
}

/// The range of a number. Durations are in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub(super) min: u64,
    pub(super) max: u64,
    /// Describes the range for an error. Without it, a number outside the range is clamped, with a warning.
    pub(super) allowed: Option<&'static str>,
}

/// Where a client may put an option.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    /// In the query.
    Query,
    /// In the body or the frame.
    Body,
    /// In either, or with the same value in both.
    Either,
}

/// Advice about the names before it, which are separated by spaces.
pub(super) type Hint = (&'static str, Advice);

#[derive(Clone, Copy, Debug)]
pub(super) enum Advice {
    /// The equivalent name in this API.
    Use(&'static str),
    /// The same for a name that programs also use for their own purposes, so it gets only a warning.
    Perhaps(&'static str),
    Say(&'static str),
}

/// How a route treats the names that are not in its table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Others {
    /// A hinted name or a near spelling is refused.
    Strict,
    /// A near spelling gets only a warning, unless it is that of a [`Kind::Position`]. This suits a URL that subscribes, to which a
    /// page adds its own parameters.
    Lenient,
    /// All are refused, because the request changes everything that its filters select.
    Refused,
}

/// The options of a route or a frame, and the mistakes that it recognizes.
#[derive(Clone, Copy, Debug)]
pub struct Table {
    /// The options by place. They are searched in order, so the most common come first.
    pub(super) parts: &'static [(Place, &'static [Opt])],
    /// The headers that start with `WRS-`, without that prefix.
    pub(super) headers: Option<&'static Table>,
    /// Names from other APIs, and from other routes of this one.
    pub(super) hints: &'static [Hint],
    /// Options that belong somewhere else, and a sentence that says where.
    pub(super) elsewhere: (&'static [Opt], &'static str),
    pub(super) others: Others,
    /// Whether the request cannot be undone. It then also refuses any name that looks like a filter.
    pub(super) is_destructive: bool,
    /// A switch, and the table that applies instead while that is on.
    pub(super) switched: Option<(&'static Opt, &'static Table)>,
    /// Whether the response's body is a stream or belongs to another client.
    pub(super) warns_in_headers: bool,
    /// Whether a field with this name and value can come from a response. A client may send back what it has read.
    pub(super) is_from_response: fn(&str, &str) -> bool,
}

impl Table {
    pub(super) const fn of(parts: &'static [(Place, &'static [Opt])]) -> Self {
        Table {
            parts,
            headers: None,
            hints: &[],
            elsewhere: (&[], ""),
            others: Others::Strict,
            is_destructive: false,
            switched: None,
            warns_in_headers: false,
            is_from_response: |_, _| false,
        }
    }

    pub(super) const fn hinting(self, hints: &'static [Hint]) -> Self {
        Table { hints, ..self }
    }

    pub(super) const fn lenient(self) -> Self {
        Table { others: Others::Lenient, ..self }
    }

    pub(super) const fn destructive(self) -> Self {
        Table { is_destructive: true, ..self }
    }

    /// Each option with its place.
    pub fn options(&self) -> impl Iterator<Item = (&'static Opt, Place)> + use<> {
        self.parts.iter().flat_map(|(place, options)| options.iter().map(move |option| (option, *place)))
    }

    #[inline]
    pub(super) fn find(&self, name: &str) -> Option<(&'static Opt, Place)> {
        for (place, options) in self.parts {
            if let Some(option) = options.iter().find(|option| option.name == name) {
                return Some((option, *place));
            }
        }
        self.find_spelled(&Letters::of(name))
    }

    #[cold]
    pub(super) fn find_spelled(&self, letters: &Letters) -> Option<(&'static Opt, Place)> {
        self.options().find(|(option, _)| letters.spell(option.name))
    }
}
