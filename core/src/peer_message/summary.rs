//! What a node tells the others about its release and its settings.

use super::field::struct_fields;

/// A node's release, and digests of the settings that must be the same on all nodes. A digest is 0 if the feature is not used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NodeSummary {
    pub(crate) release: String,
    pub(crate) namespaces: u64,
    pub(crate) jwt: u64,
}

struct_fields! {
    NodeSummary { release, namespaces, jwt }
}

impl NodeSummary {
    /// The names of the settings that differ between two nodes.
    pub(crate) fn differences(&self, other: &NodeSummary) -> Vec<&'static str> {
        let settings = [("namespaces", self.namespaces != other.namespaces), ("jwt", self.jwt != other.jwt)];
        settings.into_iter().filter_map(|(name, differs)| differs.then_some(name)).collect()
    }
}
