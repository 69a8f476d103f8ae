//! Keeps a destructive request from doing more than its author meant.
//!
//! Other routes ignore an option that resembles none of theirs. A deletion cannot be undone, so it refuses more.

use super::HookCall;
use super::operator::OperatorCall;
use super::problem::Problem;
use super::queue::{QueueAction, QueueCall};
use super::revocations::RevocationCall;
use super::route::{ChannelCall, Route, ScheduleCall};
use crate::base::error_code::ErrorCode;
use crate::base::text::{self, is_same_name, shorten};
use crate::codec::http::Query;
use crate::codec::members::{self, BodyFault};

/// The credentials, and the parameter with which some libraries bypass caches.
const HARMLESS: [&str; 3] = ["token", "auth", "_"];
/// Option names that act as filters elsewhere in this API, or commonly do in other APIs.
const FILTERS: &str = "group groups state status user users channel channels namespace prefix pattern search filter match where \
                       cursor before after since olderThan limit dryRun ifEmpty ifUnused";

/// What a destructive route acts on.
#[derive(Clone, Copy)]
enum Reach {
    /// Everything that these filters select. Any other option is refused.
    Many(&'static [&'static str]),
    /// One object, which the path or these options name. Only [`FILTERS`] are refused, because clients and proxies add options.
    One(&'static [&'static str]),
}

#[inline]
fn reach(route: &Route<'_>) -> Option<Reach> {
    use ChannelCall::{Delete, DeleteByGet, Hooks, RevokeToken};
    use QueueAction::{Cancel, Discard, Pause, Resume, Retry};
    Some(match route {
        Route::Queue(QueueCall { action, .. }) => match action {
            Cancel("all") => Reach::Many(&["state", "group"]),
            Retry("all") | Discard("all") => Reach::Many(&["group"]),
            Cancel(_) | Retry(_) | Discard(_) | Pause | Resume => Reach::One(&[]),
            _ => return None,
        },
        Route::Reset => Reach::Many(&[]),
        Route::Revocations(RevocationCall::Revoke | RevocationCall::Lift) => Reach::One(&["user"]),
        Route::Channel(_, Delete | DeleteByGet | RevokeToken(_) | Hooks(HookCall::Delete(_)))
        | Route::Operator(OperatorCall::Disconnect(_))
        | Route::Schedules(ScheduleCall::Delete(_))
        | Route::RemoveNode(_)
        | Route::Recover
        | Route::RecoverStorage => Reach::One(&[]),
        _ => return None,
    })
}

/// A deletion always erases a channel on all relays, so it refuses a request for less.
pub(crate) fn check_everywhere(query: Query<'_>) -> Result<(), Problem> {
    if super::parameters::switch(query, "everywhere")? == Some(false) {
        return Err(refusal(
            "The parameter \"everywhere\" cannot be false, because a deletion erases the channel on all relays. Remove the \
             parameter to erase it. A relay drops its own entry of an unused channel by itself.",
        ));
    }
    Ok(())
}

/// Refuses a destructive request that has a filter which its route would not apply.
#[inline]
pub(crate) fn check(route: &Route<'_>, query: Query<'_>, body: &[u8]) -> Result<(), Problem> {
    reach(route).map_or(Ok(()), |reach| reach.check(query, body))
}

fn refusal(reason: &str) -> Problem {
    Problem::bad_request(format!("{reason} Nothing was changed.")).coded(ErrorCode::Malformed)
}

impl Reach {
    #[cold]
    fn check(self, query: Query<'_>, body: &[u8]) -> Result<(), Problem> {
        self.check_pairs("parameter", query)?;
        let decoded = text::decode(body).unwrap_or_default();
        let content = text::trim(&decoded);
        match (self, members::read(body, true, [])) {
            // Some HTTP clients cannot send an empty POST, so a placeholder is accepted.
            (Reach::Many(_), Err(BodyFault::NotObject)) if !content.contains(['{', ':']) => Ok(()),
            (Reach::Many(_), Err(fault)) => Err(refusal(&fault.to_string())),
            _ if content.starts_with('{') => {
                let mut result = Ok(());
                members::for_each(content, |name, value| {
                    if result.is_ok() {
                        result = self.check_option("field", name, matches!(value, "null" | "\"\""));
                    }
                });
                result
            }
            _ if content.contains('=') => self.check_pairs("field", Query::new(content)),
            _ => Ok(()),
        }
    }

    fn check_pairs(self, place: &str, pairs: Query<'_>) -> Result<(), Problem> {
        for (name, value) in pairs.pairs() {
            self.check_option(place, &name, value.is_empty())?;
        }
        let Reach::Many(known) = self else { return Ok(()) };
        match known.iter().find(|name| pairs.all(name).count() > 1) {
            Some(name) => Err(refusal(&format!("The {place} \"{name}\" appears more than once."))),
            None => Ok(()),
        }
    }

    fn check_option(self, place: &str, name: &str, is_empty: bool) -> Result<(), Problem> {
        let (Reach::Many(known) | Reach::One(known)) = self;
        let is_known = known.iter().any(|known| is_same_name(known, name));
        let advice = match self {
            // An unset variable in a script must not select everything.
            Reach::Many(_) if is_known && is_empty => {
                return Err(refusal(&format!("The {place} {:?} is empty.", shorten(name))));
            }
            _ if is_known || HARMLESS.iter().any(|harmless| is_same_name(harmless, name)) => return Ok(()),
            Reach::Many([]) => "It has no filters, and affects everything.".to_owned(),
            Reach::Many(_) => format!("Its filters are: {}.", known.join(", ")),
            Reach::One(_) if FILTERS.split(' ').any(|filter| is_same_name(filter, name)) => {
                "It has no such filter.".to_owned()
            }
            Reach::One(_) => return Ok(()),
        };
        Err(refusal(&format!("This request does not support the {place} {:?}. {advice}", shorten(name))))
    }
}
