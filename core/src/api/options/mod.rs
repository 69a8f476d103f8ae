//! The options of requests and frames. Each is declared once, with its name and type, and a route's [`Table`] says where it may be.
//!
//! One reader sorts what a client has sent into the [`Given`] options and the rest. The [`Judge`] refuses a recognized mistake among
//! the rest, and warns about anything else. `route_options` picks the table of an HTTP request, and a test compares the tables with
//! the API reference.
//!
//! A new option of a task belongs in [`task`]. That adds it to a single publish, a batch and `/connect`.

mod declaration;
mod judge;
pub(crate) mod opt;
mod reader;
pub(crate) mod tables;
pub(crate) mod task;
mod value;

pub use declaration::{Bounds, Kind, Opt, Place, Table};
pub(crate) use judge::Judge;
pub(crate) use reader::{Given, body_text};
pub(crate) use value::{SwitchOrWord, invalid_parameter};
