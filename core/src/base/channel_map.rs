//! A map by channel for state that each publish looks up several times.

use std::collections::BTreeMap;

use super::hint::Hints;
use super::id::ChannelId;

#[derive(Debug)]
pub(crate) struct ChannelMap<V> {
    slots: Vec<(ChannelId, V)>,
    index: BTreeMap<ChannelId, u32>,
    hints: Hints,
}

impl<V> Default for ChannelMap<V> {
    fn default() -> Self {
        ChannelMap { slots: Vec::new(), index: BTreeMap::new(), hints: Hints::default() }
    }
}

impl<V> ChannelMap<V> {
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    #[inline]
    fn find(&self, id: ChannelId) -> Option<usize> {
        let hint = self.hints.of(self.len(), &id.bits().to_le_bytes());
        let slot = hint.get() as usize;
        if self.slots.get(slot).is_some_and(|(found, _)| *found == id) {
            return Some(slot);
        }
        self.index.get(&id).inspect(|slot| hint.set(**slot)).map(|slot| *slot as usize)
    }

    pub(crate) fn contains_key(&self, id: &ChannelId) -> bool {
        self.find(*id).is_some()
    }

    pub(crate) fn get(&self, id: &ChannelId) -> Option<&V> {
        self.slots.get(self.find(*id)?).map(|(_, value)| value)
    }

    pub(crate) fn get_mut(&mut self, id: &ChannelId) -> Option<&mut V> {
        let slot = self.find(*id)?;
        self.slots.get_mut(slot).map(|(_, value)| value)
    }

    pub(crate) fn insert(&mut self, id: ChannelId, value: V) {
        if let Some(place) = self.get_mut(&id) {
            *place = value;
        } else {
            self.index.insert(id, self.slots.len() as u32);
            self.slots.push((id, value));
        }
    }

    pub(crate) fn remove(&mut self, id: &ChannelId) -> Option<V> {
        let slot = self.index.remove(id)?;
        let (_, value) = self.slots.swap_remove(slot as usize);
        if let Some((moved, _)) = self.slots.get(slot as usize) {
            self.index.insert(*moved, slot);
        }
        if self.slots.len() < self.slots.capacity() / 4 {
            self.slots.shrink_to(2 * self.slots.len());
        }
        Some(value)
    }

    /// Frees one entry with each item.
    pub(crate) fn into_values(self) -> impl Iterator<Item = V> {
        self.slots.into_iter().zip(self.index).map(|((_, value), _)| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;

    #[test]
    fn it_behaves_like_an_ordered_map_at_every_size() {
        let (mut map, mut model, mut random) = (ChannelMap::default(), BTreeMap::new(), Random::from_key([1; 32]));
        for step in 0..80_000 {
            let id = ChannelId::from_bits(random.below(16_000).into(), 8);
            assert_eq!((map.get(&id), map.len()), (model.get(&id), model.len()));
            if step < 40_000 && random.below(4) > 0 {
                map.insert(id, step);
                model.insert(id, step);
            } else {
                assert_eq!(map.remove(&id), model.remove(&id));
            }
        }
        assert_eq!(map.into_values().count(), model.len());
    }
}
