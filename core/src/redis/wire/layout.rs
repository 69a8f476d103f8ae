//! Where the keys of a history are.
//!
//! The append script also writes the sets of names of a namespace with wildcards. In Redis Cluster, all histories of such a namespace
//! therefore have the hash tag of these sets, such as `device:*`. No channel has that name.

use std::sync::Arc;

use crate::base::boxed_map::BoxedMap;
use crate::base::name::ChannelName;

/// The hash tag of a namespace with wildcards.
pub(in crate::redis) fn wildcard_tag(namespace: &str) -> String {
    format!("{namespace}:*")
}

#[derive(Debug, Default)]
pub(in crate::redis) struct Layout {
    /// The hash tag of each namespace with wildcards.
    tags: BoxedMap<Arc<str>, String>,
    is_cluster: bool,
}

impl Layout {
    pub(in crate::redis) fn set_cluster(&mut self, is_cluster: bool) {
        self.is_cluster = is_cluster;
    }

    /// Sets the namespaces with wildcards. Returns those whose histories have other keys from now on.
    pub(in crate::redis) fn set_namespaces(&mut self, namespaces: Vec<Arc<str>>) -> Vec<Arc<str>> {
        let tags = namespaces.into_iter().map(|namespace| (namespace.clone(), wildcard_tag(&namespace))).collect();
        let old = std::mem::replace(&mut self.tags, tags);
        let has_moved = |namespace: &&Arc<str>| {
            self.is_cluster && old.contains_key(*namespace) != self.tags.contains_key(*namespace)
        };
        old.keys().chain(self.tags.keys()).filter(has_moved).cloned().collect()
    }

    /// The hash tag of a channel's namespace, if that has wildcards.
    pub(in crate::redis) fn namespace_tag(&self, name: &ChannelName) -> Option<&str> {
        if self.tags.is_empty() { None } else { self.tags.get(name.namespace()).map(String::as_str) }
    }

    /// The hash tag that precedes a channel's name in its key, if there is one.
    pub(in crate::redis) fn leading_tag(&self, name: &ChannelName) -> Option<&str> {
        if self.is_cluster { self.namespace_tag(name) } else { None }
    }
}
