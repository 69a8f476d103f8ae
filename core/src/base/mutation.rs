//! Further faults that the simulator must detect, beside the released list in [`mutant`](crate::base::mutant), which cannot grow.
//!
//! They exist only with the feature `mutants`. Without it each switch is the constant `false`.

#[cfg(feature = "mutants")]
macro_rules! mutation {
    ($name:ident) => {
        $crate::base::mutation::is_on($crate::base::mutation::Mutation::$name)
    };
}

#[cfg(not(feature = "mutants"))]
macro_rules! mutation {
    ($name:ident) => {
        false
    };
}

#[cfg(feature = "mutants")]
pub use switch::*;

#[cfg(feature = "mutants")]
mod switch {
    use core::cell::Cell;

    std::thread_local! {
        static ON: Cell<Option<Mutation>> = const { Cell::new(None) };
    }

    /// Switches one fault on for this thread, or all off.
    pub fn switch_on(mutation: Option<Mutation>) {
        ON.set(mutation);
    }

    pub(crate) fn is_on(mutation: Mutation) -> bool {
        ON.get() == Some(mutation)
    }

    macro_rules! mutations {
        ($($(#[$doc:meta])* $list:ident { $($name:ident, $what:literal;)* })*) => {
            /// A fault.
            #[derive(Clone, Copy, Debug, PartialEq, Eq)]
            #[non_exhaustive]
            pub enum Mutation {
                $($(#[doc = $what] $name,)*)*
            }

            $($(#[$doc])* pub const $list: &[(Mutation, &str)] = &[$((Mutation::$name, $what),)*];)*
        };
    }

    mutations! {
        /// Faults that lose acknowledged messages in ordinary operation, and what they do.
        OF_RETENTION {
            EvictsAfterOwnStall, "a leader that was paused or cut off evicts the nodes that it did not hear meanwhile";
            SkipsHandover, "a stopping node stays primary and replica until it is gone";
            LeavesDuringHandover, "a stopping node leaves before its histories have been copied";
            ReportsReplicatedEarly, "a shard reports its histories as replicated as soon as the epoch opens";
            ReadyBeforeReplication, "a returning node is ready before histories have two copies";
            KeysEvictMessages, "idempotency keys are never evicted, so messages are";
            KeysNeverExpire, "an idle history keeps its idempotency keys and sender counters";
            SplitsMemoryEvenly, "each shard may use only an equal part of the history memory";
        }
    }
}
