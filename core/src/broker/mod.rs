//! The broker: channels, subscriptions, routing and histories.

pub mod assignments;
pub mod encoding;
pub mod flow_control;
pub mod history;
pub mod owner;
pub mod router;
pub mod table;
