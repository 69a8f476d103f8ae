//! `layouts!`, which derives the encoding and the decoding of an enum from one table.

/// Implements `Serialize` and `Deserialize` for an enum, and declares the enum `Layout`. A value is encoded as the number of its layout,
/// followed by that layout's fields. In postcard, those are the bytes of an enum's variant.
///
/// The position of a row is the number of its layout, so new rows go at the end. A row has one of these forms:
///
/// - `Name(fields) => [value];` decodes the fields into the value. Encoding reads the values as patterns, and uses the first row that
///   matches, which is the oldest layout that can hold the value. A guard can follow the fields.
/// - `Name in module: Variant;` leaves the fields to the module's `layout`, `encode` and `decode`.
/// - `Name is retired;` keeps the number of a layout that the previous release no longer sends.
///
/// `@ 7` after the name says that applying the layout switches an older store to format 7. In a value, `any!(pattern => default)` stands
/// for a field that the layout lacks.
macro_rules! layouts {
    ($type:ident: $(
        $name:ident $(@ $format:literal)?
        $(($($field:ident),*) $(if $guard:expr)? => [$($value:tt)*])?
        $(is $retired:ident)?
        $(in $module:ident: $variant:path)?;
    )*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
        enum Layout {
            $($name),*
        }

        #[allow(dead_code, reason = "a request is not stored, and has no format")]
        impl Layout {
            #[allow(unreachable_patterns, unused_imports, unused_variables, reason = "it depends on the table")]
            fn of(value: &$type) -> Self {
                use $crate::protocol::encoding::table::pattern as any;
                match value {$(
                    $($($value)* $(if $guard)? => Layout::$name,)?
                    $($variant(inner) => $module::layout(inner),)?
                )*}
            }

            fn format(self) -> u32 {
                match self {
                    $(Layout::$name => 1_u32$(.max($format))?),*
                }
            }
        }

        impl serde::Serialize for $type {
            #[allow(unreachable_patterns, unused_imports, reason = "it depends on the table")]
            fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                use $crate::protocol::encoding::table::pattern as any;
                match self {$(
                    $($($value)* $(if $guard)? => serde::Serialize::serialize(&(Layout::$name, $($field),*), out),)?
                    $($variant(inner) => $module::encode(inner, out),)?
                )*}
            }
        }

        struct LayoutVisitor;

        impl<'de> serde::de::Visitor<'de> for LayoutVisitor {
            type Value = $type;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a layout and its fields")
            }

            #[allow(unused_imports, reason = "it depends on the table")]
            fn visit_seq<A: serde::de::SeqAccess<'de>>(self, mut input: A) -> Result<$type, A::Error> {
                use $crate::protocol::encoding::table::{default as any, next};
                Ok(match next(&mut input)? {$(
                    Layout::$name => {
                        $($(let $field = next(&mut input)?;)* $($value)*)?
                        $($variant($module::decode(Layout::$name, &mut input)?))?
                        $(return Err(serde::de::Error::custom(stringify!($name is $retired))))?
                    }
                )*})
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
                // The layout decides how many fields are read.
                input.deserialize_tuple(usize::MAX, LayoutVisitor)
            }
        }
    };
}

/// `any!` while encoding.
macro_rules! pattern {
    ($pattern:pat => $default:expr) => {
        $pattern
    };
}

/// `any!` while decoding.
macro_rules! default {
    ($pattern:pat => $default:expr) => {
        $default
    };
}

pub(crate) use {default, layouts, pattern};

/// Reads the next field of a layout.
#[inline]
pub(crate) fn next<'de, T: serde::Deserialize<'de>, A: serde::de::SeqAccess<'de>>(
    input: &mut A,
) -> Result<T, A::Error> {
    input.next_element()?.ok_or_else(|| serde::de::Error::custom("a field is missing"))
}
