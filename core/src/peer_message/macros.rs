//! Generates the enums, encoders and decoders from the rows in `table`.

/// Implements `Tagged` for an enum. Some of its variants may contain another such enum, which writes its own tags.
macro_rules! tagged {
    (
        $name:ident { $([$($tag:literal),+] $variant:ident $(($($field:ident),*))?)* }
        $($group:ident { $([$($group_tag:literal),+])* })*
    ) => {
        impl Tagged for $name {
            fn write(&self, out: &mut impl Sink) {
                match self {
                    $($name::$variant $(($($field),*))? => {
                        out.bytes(&[$($tag),+]);
                        $($(Field::write($field, out);)*)?
                    })*
                    $($name::$group(message) => Tagged::write(message, out),)*
                }
            }

            fn from_bytes(bytes: &Bytes) -> Option<Self> {
                match &bytes[..] {
                    $([$($tag),+, ..] => read_after_tag(bytes, &[$($tag),+], |_reader| {
                        $($(let $field = Field::read(_reader)?;)*)?
                        Some($name::$variant $(($($field),*))?)
                    }),)*
                    $($([$($group_tag),+, ..] => Tagged::from_bytes(bytes).map($name::$group),)*)*
                    _ => None,
                }
            }

            fn is_known(bytes: &[u8]) -> bool {
                let tags: &[&[u8]] = &[$(&[$($tag),+],)* $($(&[$($group_tag),+],)*)*];
                tags.iter().any(|tag| bytes.starts_with(tag))
            }
        }
    };
}

macro_rules! table {
    (
        link { $($number:literal $message:ident { $($part:ident),* })* }
        $(
            $(#[$about:meta])*
            enum $name:ident {
                $($(#[$doc:meta])* [$($tag:literal),+] $variant:ident $(($($field:ident: $kind:ty),*))?)*
            } groups {
                $($group:ident($inner:ident) {
                    $([$($inner_tag:literal),+] $inner_variant:ident $(($($inner_field:ident),*))?)*
                })*
            }
        )*
    ) => {
        impl LinkMessage {
            pub(super) fn tag(&self) -> u8 {
                match self {
                    $(LinkMessage::$message { .. } => $number,)*
                }
            }

            /// Returns whether all lists are within their limits.
            pub(super) fn fits(&self) -> bool {
                match self {
                    $(LinkMessage::$message { $($part,)* } => true $(&& Part::fits($part))*,)*
                }
            }

            pub(super) fn write_fields(&self, now: Time, out: &mut BytesMut) {
                match self {
                    $(LinkMessage::$message { $($part,)* } => { $(Part::put($part, now, out);)* })*
                }
            }

            pub(super) fn read_fields(tag: u8, reader: &mut Reader, now: Time) -> Option<LinkMessage> {
                Some(match tag {
                    $($number => LinkMessage::$message { $($part: Part::read(reader, now)?,)* },)*
                    _ => return None,
                })
            }
        }

        $(
            $(#[$about])*
            #[derive(Clone, Debug)]
            pub(crate) enum $name {
                $($(#[$doc])* $variant $(($($kind),*))?,)*
                $($group($inner),)*
            }

            tagged! {
                $name { $([$($tag),+] $variant $(($($field),*))?)* }
                $($group { $([$($inner_tag),+])* })*
            }

            $(
                tagged! { $inner { $([$($inner_tag),+] $inner_variant $(($($inner_field),*))?)* } }

                impl From<$inner> for $name {
                    fn from(message: $inner) -> Self {
                        $name::$group(message)
                    }
                }
            )*
        )*
    };
}

pub(super) use {table, tagged};
