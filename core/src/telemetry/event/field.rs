//! The types that the field of an event can have.

use std::fmt::{self, Display};
use std::net::{IpAddr, SocketAddr};

use super::Level;
use crate::base::id::{ChannelId, ClientId, NodeId, NodeSession};
use crate::model::pattern::Pattern;
use crate::telemetry::metrics::Limit;

/// The value of a field.
pub(super) enum Field<'a> {
    Channel(ChannelId),
    Number(u64),
    Flag(bool),
    /// Letters, digits and punctuation that need no quotes.
    Plain(&'a dyn Display),
    /// A constant that needs no quotes.
    Word(&'static str),
    /// Any text.
    Text(&'a str),
}

/// Receives the name and value of each field.
pub(super) type EachField<'a> = dyn FnMut(&'static str, Field<'_>) -> fmt::Result + 'a;

/// A field that is written without quotes or escapes, so it must not come from a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plain(pub(crate) String);

/// A type that the field of an event can have.
pub(super) trait AsField {
    /// Returns `None` if the field is left out.
    fn as_field(&self) -> Option<Field<'_>>;
}

macro_rules! as_field {
    ($($($type:ty),+ => |$value:ident| $field:expr;)*) => {
        $($(impl AsField for $type {
            fn as_field(&self) -> Option<Field<'_>> {
                let $value = self;
                Some($field)
            }
        })+)*
    };
}

as_field! {
    u8, u16 => |number| Field::Number(u64::from(*number));
    u64 => |number| Field::Number(*number);
    bool => |flag| Field::Flag(*flag);
    &str, String => |text| Field::Text(text);
    IpAddr, SocketAddr, ClientId, NodeId, NodeSession => |value| Field::Plain(value);
    Plain => |plain| Field::Plain(&plain.0);
    ChannelId => |channel| Field::Channel(*channel);
    Pattern => |pattern| Field::Word(pattern.as_str());
    Level => |level| Field::Text(level.as_str());
    Limit => |limit| Field::Text(limit.setting());
}

impl<T: AsField> AsField for Option<T> {
    fn as_field(&self) -> Option<Field<'_>> {
        self.as_ref()?.as_field()
    }
}
