//! Admission checks: request credentials, client addresses, and limits on rates and clients.
//!
//! These are pure functions and small counters. Callers turn their results into a status or close code. Tokens are
//! stored as hashes, compared in constant time and never displayed. Every table is bounded.

mod credentials;
mod headcount;
mod rate;
mod serials;
mod source;
mod verdict;

pub(crate) use credentials::{Credentials, TokenHash};
pub(crate) use headcount::Headcount;
pub(crate) use rate::{AddressCounts, CreateRates, MessageRate};
pub(crate) use serials::SerialCipher;
pub(crate) use source::{address_key, client_address, is_foreign};
pub(crate) use verdict::Verdict;
