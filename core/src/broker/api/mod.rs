//! The `Broker` methods that protocol adapters call. Each delegates to one part of the broker, which responds with events.
//! In their comments, "`Notification::X` follows" means that the result arrives later as that event, for the `Tag` of the request.

mod channels;
mod clients;
mod ephemeral;
mod flow_control;
mod histories;
mod management;
mod names;
mod presence;
mod presence_state;
mod publishing;
mod relays;
mod rights;
mod storage;
mod usage;
mod users;
mod wildcards;
