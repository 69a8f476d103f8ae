//! The methods that adapters call. Each delegates to one part of the broker, which responds with events.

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
