//! Authentication and admission limits.

pub mod admission;
pub(crate) mod grant;
pub mod tokens;
