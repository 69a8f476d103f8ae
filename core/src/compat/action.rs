//! The released [`Action`], which is a subset of [`Effect`], and the methods with which hosts drained the rest.

use bytes::Bytes;

use super::event::Event;
use crate::base::id::{ConnId, DialId, ShardId};
use crate::bridge;
use crate::effect::{Actions, Effect, Over, Store};
use crate::input::PeerMessage;
use crate::peer_message::Ticket;
use crate::settings::NodeAddress;
use crate::telemetry::event::LogEvent;
use crate::webhook::{CallId, UrlRequest};

/// The effects of the first release. `Report` is [`Effect::Log`], and the others have the same names there.
#[derive(Debug)]
#[allow(missing_docs)]
pub enum Action {
    Send { conn: ConnId, bytes: Bytes },
    Truncate { conn: ConnId },
    Finish { conn: ConnId },
    Close { conn: ConnId },
    Pause { conn: ConnId },
    Resume { conn: ConnId },
    Forward { peer: ShardId, message: PeerMessage },
    Dial { dial: DialId, address: NodeAddress, over: Over },
    Resolve { host: String },
    CallUrl { call: CallId, request: Box<UrlRequest> },
    HangUp { call: CallId },
    Store(Store),
    Fail { why: String },
    Report(Event),
    Measure { ticket: Ticket },
    StopListening,
    Stop,
}

/// Defines both conversions. It takes the variants that are the same in [`Effect`].
macro_rules! conversions {
    ($($variant:ident $fields:tt)*) => {
        impl From<Action> for Effect {
            #[inline]
            fn from(action: Action) -> Self {
                match action {
                    $(Action::$variant $fields => Effect::$variant $fields,)*
                    Action::Report(event) => Effect::Log(event.into()),
                }
            }
        }

        impl Action {
            #[inline]
            fn from_effect(effect: Effect) -> Option<Self> {
                match effect {
                    $(Effect::$variant $fields => Some(Action::$variant $fields),)*
                    Effect::Log(event) => Event::from_internal(event).ok().map(Action::Report),
                    _ => None,
                }
            }
        }
    };
}

conversions! {
    Send { conn, bytes }
    Truncate { conn }
    Finish { conn }
    Close { conn }
    Pause { conn }
    Resume { conn }
    Forward { peer, message }
    Dial { dial, address, over }
    Resolve { host }
    CallUrl { call, request }
    HangUp { call }
    Store(store)
    Fail { why }
    Measure { ticket }
    StopListening {}
    Stop {}
}

/// Removes the effects that match a pattern, and returns a value for each.
macro_rules! extract {
    ($actions:expr, $pattern:pat $(if $guard:expr)? => $value:expr) => {{
        #[allow(unused_variables, clippy::needless_borrow)]
        let is_wanted = |effect: &Effect| matches!(effect, $pattern $(if $guard)?);
        $actions.extract(is_wanted).filter_map(|effect| if let $pattern = effect { Some($value) } else { None })
    }};
}

impl Actions {
    /// Appends an action.
    #[doc(hidden)]
    #[deprecated = "use `emit`"]
    #[inline]
    pub fn push(&mut self, action: Action) {
        self.emit(action.into());
    }

    /// Removes all effects, and returns those that are an [`Action`].
    #[doc(hidden)]
    #[deprecated = "it discards newer effects; use `perform` or `drain_effects`"]
    #[inline]
    pub fn drain(&mut self) -> impl Iterator<Item = Action> + '_ {
        self.drain_effects().filter_map(Action::from_effect)
    }

    /// Removes and returns the log events that are no [`Action::Report`].
    #[doc(hidden)]
    #[deprecated = "use `perform` or `drain_effects`"]
    pub fn drain_log(&mut self) -> impl Iterator<Item = LogEvent> + '_ {
        extract!(self, Effect::Log(event) if !Event::exists_for(event) => event)
    }

    /// Removes and returns each [`Effect::Storage`].
    #[doc(hidden)]
    #[deprecated = "use `perform` or `drain_effects`"]
    pub fn drain_storage(&mut self) -> impl Iterator<Item = Bytes> + '_ {
        let effects =
            self.extract(|effect| matches!(effect, Effect::Storage(_) | Effect::StorageInput(_))).map(Effect::encoded);
        effects.filter_map(|effect| if let Effect::Storage(message) = effect { Some(message) } else { None })
    }

    /// Removes and returns each [`Effect::Connect`].
    #[doc(hidden)]
    #[deprecated = "use `perform` or `drain_effects`"]
    pub fn drain_connects(&mut self) -> impl Iterator<Item = (u64, NodeAddress)> + '_ {
        extract!(self, Effect::Connect { attempt, address, .. } => (attempt, address))
    }

    /// Removes and returns each [`Effect::Trailers`].
    #[doc(hidden)]
    #[deprecated = "use `perform` or `drain_effects`"]
    pub fn drain_trailers(&mut self) -> impl Iterator<Item = (ConnId, http::HeaderMap)> + '_ {
        extract!(self, Effect::Trailers { conn, trailers } => (conn, *trailers))
    }

    /// Removes and returns each [`Effect::Bridge`].
    #[doc(hidden)]
    #[deprecated = "use `perform` or `drain_effects`"]
    pub fn drain_bridge(&mut self) -> impl Iterator<Item = bridge::Command> + '_ {
        extract!(self, Effect::Bridge(command) => command)
    }

    /// Removes and returns each [`Effect::Engine`].
    #[doc(hidden)]
    #[deprecated = "use `perform` or `drain_effects`"]
    pub fn drain_engine(&mut self) -> impl Iterator<Item = crate::redis::Request> + '_ {
        extract!(self, Effect::Engine(request) => request)
    }
}

#[cfg(test)]
#[allow(deprecated)]
mod tests {
    use super::*;
    use crate::telemetry::event::Event as Internal;

    fn mixed() -> Actions {
        let mut actions = Actions::new();
        actions.log(Internal::NodeStalled { ms: 1 });
        actions.log(Internal::Draining);
        actions.emit(Effect::Storage(Bytes::from_static(b"x")));
        actions.push(Action::Stop);
        actions
    }

    #[test]
    fn a_released_host_gets_each_effect_from_the_same_method_as_in_its_release() {
        let mut actions = mixed();
        assert_eq!(actions.drain_log().map(|event| event.name()).collect::<Vec<_>>(), ["node-stalled"]);
        assert_eq!(actions.drain_storage().collect::<Vec<_>>(), ["x"]);
        assert!(matches!(actions.drain().collect::<Vec<_>>()[..], [Action::Report(Event::Draining), Action::Stop]));
    }

    #[test]
    fn effects_do_not_accumulate_for_a_host_that_ignores_them() {
        let mut actions = mixed();
        assert_eq!(actions.drain().count(), 2);
        assert!(actions.is_empty());
    }
}
