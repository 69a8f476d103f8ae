//! Generates the switches through which the simulators inject faults.

/// Defines a set of faults, of which at most one is enabled per thread.
///
/// `$module` names both the calling module in `base` and the macro that tests for a fault, as in `mutant!(DropsLeave)`.
/// Without the feature `mutants`, that macro is the constant `false` and nothing else is defined. `$d` must be `$`, which
/// a macro cannot otherwise emit.
macro_rules! faults {
    (
        $d:tt $module:ident;
        $(#[$meta:meta])* pub enum $fault:ident;
        $($(#[$doc:meta])* $list:ident { $($name:ident, $what:literal;)* })*
    ) => {
        #[cfg(feature = "mutants")]
        macro_rules! $module {
            ($d variant:ident) => {
                $crate::base::$module::is_on($crate::base::$module::$fault::$d variant)
            };
        }

        #[cfg(not(feature = "mutants"))]
        macro_rules! $module {
            ($d variant:ident) => {
                false
            };
        }

        #[cfg(feature = "mutants")]
        pub use switch::*;

        #[cfg(feature = "mutants")]
        mod switch {
            use core::cell::Cell;

            $(#[$meta])*
            #[derive(Clone, Copy, Debug, PartialEq, Eq)]
            pub enum $fault {
                $($(#[doc = $what] $name,)*)*
            }

            $($(#[$doc])* pub const $list: &[($fault, &str)] = &[$(($fault::$name, $what),)*];)*

            std::thread_local! {
                static ON: Cell<Option<$fault>> = const { Cell::new(None) };
            }

            /// Enables one fault on this thread, or disables all.
            pub fn switch_on(fault: Option<$fault>) {
                ON.set(fault);
            }

            pub(crate) fn is_on(fault: $fault) -> bool {
                ON.get() == Some(fault)
            }
        }
    };
}
