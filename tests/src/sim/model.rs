//! Sequential specifications, which define the correct responses when operations run one at a time.

use std::hash::Hash;

/// The sequential specification of a service. Equal states must give equal responses to all future operations.
pub trait Model: Clone + Eq + Hash {
    /// A client's request.
    type Operation: Clone;
    /// The response to an operation.
    type Response: Clone + PartialEq;

    /// Applies an operation, and returns its response.
    fn apply(&mut self, operation: &Self::Operation) -> Self::Response;
}

/// A single register: the simplest service that reveals stale reads, and lost or duplicated writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Register(pub u64);

/// An operation on a [`Register`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterOperation {
    /// Returns the value.
    Read,
    /// Writes a value, and returns the previous one.
    Swap(u64),
}

impl Model for Register {
    type Operation = RegisterOperation;
    type Response = u64;

    fn apply(&mut self, operation: &RegisterOperation) -> u64 {
        match operation {
            RegisterOperation::Read => self.0,
            RegisterOperation::Swap(value) => std::mem::replace(&mut self.0, *value),
        }
    }
}
