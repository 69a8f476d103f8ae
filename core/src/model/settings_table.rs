//! The macro that generates `PartialSettings` and its parser from the table of channel settings in [`settings`](super::settings).

use super::channel::Channel;

/// The part of a row that does not depend on the setting's type.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting {
    /// Its name in requests, namespaces and errors.
    pub(crate) name: &'static str,
    /// Whether only a named channel can have it. `POST /channels` then refuses it.
    pub(crate) needs_name: bool,
    /// The fields of its value, if that can be an object.
    pub(crate) fields: &'static [&'static str],
    /// The body of a `PUT` that gives it a value other than its default. The tests pass it through every part that handles settings.
    #[cfg(test)]
    pub(crate) example: &'static str,
}

/// A setting as a request or a namespace gives it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Given<'a> {
    pub(super) name: &'static str,
    pub(super) text: &'a str,
    pub(super) context: Context<'a>,
}

/// What the meaning of a setting's text depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Context<'a> {
    /// `WRS_SEND_BUFFER`.
    pub(crate) send_buffer_max: usize,
    /// The channel that the request is about, if it exists. A duration that equals its current value is accepted without a unit.
    pub(crate) current: Option<&'a Channel>,
    /// Whether any `timeout` is accepted without a unit, for compatibility with the original service.
    pub(crate) allows_bare_timeout: bool,
}

impl<'a> Context<'a> {
    pub(crate) fn new(send_buffer_max: usize, current: Option<&'a Channel>) -> Self {
        Context { send_buffer_max, current, allows_bare_timeout: false }
    }
}

/// Declares `SETTINGS` and `PartialSettings`, with the methods that treat all settings alike.
///
/// A row begins with a field of `PartialSettings` and its type `T`. Besides the fields of [`Setting`], it has:
///
/// - `is_feature`: a feature determines what a channel can do, unlike a limit. When an edited namespace is applied to a channel from
///   `PUT`, the channel keeps the features that the namespace omits, but its limits return to their defaults.
/// - `parse`: a `fn(Given) -> Result<T, String>`.
/// - `value`: a `fn(&Properties) -> Option<T>`, which returns the setting of an existing channel.
macro_rules! channel_settings {
    ($($field:ident: $type:ty {
        name: $name:literal, needs_name: $needs_name:literal, is_feature: $is_feature:literal, fields: $fields:expr,
        parse: $parse:expr,
        value: $value:expr,
        example: $example:literal,
    })*) => {
        pub(crate) const SETTINGS: &[Setting] =
            &[$(Setting { name: $name, needs_name: $needs_name, fields: $fields, #[cfg(test)] example: $example },)*];

        /// Settings of which any may be omitted. An inner `None` stands for no limit, no timeout or no history.
        #[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
        pub(crate) struct PartialSettings {
            $(pub(crate) $field: Option<$type>,)*
            /// Only a namespace has it. See [`PartialSettings::into_shared`].
            pub(crate) shared: bool,
        }

        impl PartialSettings {
            /// Parses one setting. Ignores a name that is not in the table.
            fn set(&mut self, given: Given<'_>) -> Result<(), String> {
                match given.name {
                    $($name => {
                        let parse: fn(Given<'_>) -> Result<$type, String> = $parse;
                        self.$field = Some(parse(given)?);
                    })*
                    _ => {}
                }
                Ok(())
            }

            /// The settings of an existing channel.
            pub(super) fn of(channel: &Properties) -> Self {
                PartialSettings {
                    $($field: {
                        let value: fn(&Properties) -> Option<$type> = $value;
                        value(channel)
                    },)*
                    shared: channel.shared,
                }
            }

            /// Takes omitted settings from `other`.
            pub(super) fn or(self, other: &Self) -> Self {
                PartialSettings { $($field: self.$field.or(other.$field),)* shared: self.shared || other.shared }
            }

            /// Replaces all features by those of `other`.
            pub(super) fn with_features_of(self, other: &Self) -> Self {
                PartialSettings { $($field: if $is_feature { other.$field } else { self.$field },)* ..self }
            }

            /// The names of the settings that differ from those of `other`.
            fn differences(&self, other: &Self) -> Vec<&'static str> {
                [$((self.$field != other.$field).then_some($name),)*].into_iter().flatten().collect()
            }
        }
    };
}

pub(super) use channel_settings;
