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

pub use credentials::{CANDIDATES_MAX, Credentials, TokenHash};
pub use headcount::Headcount;
pub use rate::{AddressCounts, CreateRates, MessageRate};
pub(crate) use serials::SerialCipher;
pub use source::{address_key, client_address, is_foreign};
pub use verdict::Verdict;
