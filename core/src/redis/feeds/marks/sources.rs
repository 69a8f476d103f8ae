//! Tracks which source channels of a shared feed have messages to copy, for one hash of marks.
//!
//! A *mark* is an entry in a Redis hash which says that a *source* channel has messages that the feed has not copied yet.

use std::ops::Bound;

use super::calls::Source;
use crate::base::boxed_map::BoxedMap;

#[derive(Debug)]
struct SourceBacklog {
    /// How many messages wait, as far as is known.
    lag: u64,
    /// Whether it was announced since it was last read. That can be a new mark, whose notification has overtaken the reply
    /// to the removal of the old one.
    is_announced: bool,
}

/// The sources that may have a mark. They are read round-robin.
#[derive(Debug, Default)]
pub(super) struct Sources {
    marks: BoxedMap<Source, SourceBacklog>,
    /// The source that was read last.
    after: Option<Source>,
}

impl Sources {
    pub(super) fn len(&self) -> usize {
        self.marks.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    pub(super) fn lag(&self) -> u64 {
        self.marks.values().map(|mark| mark.lag).sum()
    }

    /// A notification or a scan has shown a mark.
    pub(super) fn announce(&mut self, source: &str) {
        self.marks.entry(source.into()).or_insert(SourceBacklog { lag: 1, is_announced: true }).is_announced = true;
    }

    /// The next `count` sources in round-robin order.
    pub(super) fn next(&self, count: usize) -> Vec<Source> {
        let later = self
            .marks
            .range::<Source, _>((self.after.as_ref().map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        later.chain(&self.marks).take(count.min(self.len())).map(|(source, _)| source.clone()).collect()
    }

    /// Like [`Sources::next`], for a read that shows everything that was announced so far.
    pub(super) fn start_read(&mut self, count: usize) -> Vec<Source> {
        let sources = self.next(count);
        for source in &sources {
            if let Some(mark) = self.marks.get_mut(source) {
                mark.is_announced = false;
            }
        }
        sources
    }

    pub(super) fn on_read(&mut self, source: &Source) {
        self.after = Some(source.clone());
    }

    /// Records how many of a source's messages wait. At 0 its mark is gone, so the source is forgotten unless it was announced again.
    pub(super) fn set_lag(&mut self, source: &Source, lag: u64) {
        let Some(mark) = self.marks.get_mut(source) else { return };
        mark.lag = lag.max(1);
        if lag == 0 && !mark.is_announced {
            self.marks.remove(source);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_take_turns_and_one_that_is_announced_during_its_removal_stays() {
        let mut sources = Sources::default();
        for source in ["a", "b", "c"] {
            sources.announce(source);
        }
        let read = sources.start_read(2);
        sources.on_read(&read[1]);
        assert_eq!(sources.next(9), ["c", "a", "b"].map(Source::from));
        sources.announce("b");
        sources.set_lag(&read[0], 0);
        sources.set_lag(&read[1], 0);
        assert_eq!(sources.next(9), ["c", "b"].map(Source::from));
    }
}
