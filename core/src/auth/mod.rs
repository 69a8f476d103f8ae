//! Authentication and admission limits.

pub mod admission;
pub mod tokens;
