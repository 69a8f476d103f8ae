//! Counts the channels whose settings differ from those of their namespace, in bounded steps.

use std::collections::BTreeSet;

use serde::Serialize;

use super::namespaces::Namespaces;
use crate::base::boxed_map::BoxedMap;
use crate::model::catalogue::Catalogue;
use crate::model::inheritance::Comparison;
use crate::model::name::ChannelName;
use crate::settings::Config;

/// The channels and namespaces that one step examines.
pub(crate) const SCAN_STEP: usize = 1_024;

/// The channels of one namespace that differ from it.
#[derive(Clone, Default, Debug, Serialize)]
pub(crate) struct Differing {
    pub(crate) channels: u64,
    /// How many of them must be recreated.
    pub(crate) recreate: u64,
    pub(crate) settings: BTreeSet<&'static str>,
}

#[derive(Debug)]
pub(crate) struct NamespaceScan {
    /// The namespaces that are not complete yet. The last one is in progress.
    remaining: Vec<String>,
    /// The last channel of that one that was examined.
    after: Option<ChannelName>,
    found: BoxedMap<String, Differing>,
}

impl NamespaceScan {
    pub(crate) fn new<'a>(namespaces: impl Iterator<Item = &'a str>) -> Self {
        NamespaceScan { remaining: namespaces.map(str::to_owned).collect(), after: None, found: BoxedMap::new() }
    }

    /// Examines the next channels. Once the scan is complete, it returns the namespaces in which some differ.
    pub(crate) fn step(
        &mut self,
        namespaces: &Namespaces,
        catalogue: &Catalogue,
        config: &Config,
    ) -> Option<BoxedMap<String, Differing>> {
        let mut left = SCAN_STEP;
        while let Some(name) = self.remaining.last() {
            if let Some(namespace) = namespaces.get(name) {
                let comparison = Comparison::new(&namespace.settings, config.send_buffer_bytes_max);
                for (channel_name, id) in catalogue.names(Some(name), self.after.as_ref()) {
                    left = left.checked_sub(1)?;
                    self.after = Some(channel_name.clone());
                    let difference =
                        catalogue.channel(id).map(|channel| comparison.difference(channel)).unwrap_or_default();
                    if !difference.fields.is_empty() {
                        let differing = self.found.entry(name.clone()).or_default();
                        differing.channels += 1;
                        differing.recreate += u64::from(difference.needs_recreation);
                        differing.settings.extend(difference.fields);
                    }
                }
            }
            left = left.checked_sub(1)?;
            self.remaining.pop();
            self.after = None;
        }
        Some(std::mem::take(&mut self.found))
    }
}
