//! The layouts of an append. Each starts with the fields of a plain one, and most continue with the same five options.

use serde::de::SeqAccess;
use serde::{Serialize, Serializer};

use super::{Layout, next};
use crate::protocol::{
    Append, AppendOptions, ForbiddenSchedules, Offer, ScheduledRun, TaskTerms, Terms, Wait, encoded_len,
};

/// Returns the oldest layout that holds every field that is set.
#[inline]
pub(super) fn layout(append: &Append) -> Layout {
    if append.options.is_none() {
        return if append.quota.is_some() { Layout::AppendWithQuota } else { Layout::Append };
    }
    // The pattern names every field, so that a new one does not compile until it has a layout.
    let AppendOptions { keys, strict, feeds, records, groups, terms, priorities, owner, forbidden_schedules, run } =
        append.options();
    let checks_author = owner.is_some() || forbidden_schedules.is_some();
    let replaces =
        matches!(terms, TaskTerms::Shared(Terms { wait, identity: Some(_) }) if *wait == Wait::For(append.delay_ms));
    debug_assert!(
        run.is_none() || replaces && !checks_author && priorities.is_empty(),
        "no layout holds a run with these options"
    );
    match (run.as_deref(), terms) {
        (Some(ScheduledRun::Stored(..)), _) => Layout::AppendStoredRun,
        (Some(ScheduledRun::Configured(_)), _) => Layout::AppendConfiguredRun,
        _ if !priorities.is_empty() => Layout::AppendWithPriorities,
        _ if checks_author => Layout::AppendWithTerms,
        _ if replaces => Layout::AppendReplacing,
        (_, TaskTerms::Each(terms)) if terms.iter().all(|task| task.wait.until().is_none()) => Layout::AppendWithDelays,
        (_, TaskTerms::Each(_) | TaskTerms::Shared(_)) => Layout::AppendWithTerms,
        _ if strict.is_some() => Layout::AppendWithStrictKeys,
        _ if !keys.is_empty() || records.is_some() => Layout::AppendWithKeysOrRecords,
        _ if feeds.is_some() && !groups.is_empty() => Layout::AppendWithKeysOrRecords,
        _ if feeds.is_some() => Layout::AppendWithFeeds,
        _ => Layout::AppendWithGroups,
    }
}

/// Returns the storage format that its settings need. Those of a feed switch the store only to format 7.
#[inline]
pub(super) fn settings_format(append: &Append) -> u32 {
    let feeds = append.options().records.iter().flat_map(|records| &records.targets);
    let of_feeds = feeds.map(|feed| feed.settings.kind.format()).filter(|format| *format == 7);
    of_feeds.fold(append.settings.kind.format(), u32::max)
}

#[inline]
pub(super) fn encode<S: Serializer>(append: &Append, out: S) -> Result<S::Ok, S::Error> {
    let Append { settings, publisher, key, time, delay_ms, closes, messages, quota, options } = append;
    let plain = (settings, publisher, key, time, delay_ms, closes, messages);
    match (options, quota) {
        (None, None) => (Layout::Append, plain).serialize(out),
        (None, Some(quota)) => (Layout::AppendWithQuota, plain, quota).serialize(out),
        (Some(_), _) => encode_with_options(append, plain, out),
    }
}

fn encode_with_options<S: Serializer>(append: &Append, plain: impl Serialize, out: S) -> Result<S::Ok, S::Error> {
    let (layout, quota) = (layout(append), &append.quota);
    let AppendOptions { keys, strict, feeds, records, groups, terms, priorities, owner, forbidden_schedules, run } =
        append.options();
    let (start, common) = ((layout, plain), (keys, quota, groups, feeds, records));
    let identity = if let TaskTerms::Shared(terms) = terms { terms.identity } else { None };
    let replacement = |offer: Option<&Offer>| (common, strict, identity.unwrap_or_default(), offer.copied());
    match (layout, run.as_deref(), feeds, strict) {
        (_, Some(ScheduledRun::Stored(offer, revision)), ..) => {
            (start, offer, replacement(None), revision).serialize(out)
        }
        (_, Some(ScheduledRun::Configured(offer)), ..) => (start, offer, replacement(None)).serialize(out),
        (_, Some(ScheduledRun::InQueue(offer)), ..) => (start, replacement(Some(offer))).serialize(out),
        (Layout::AppendReplacing, ..) => (start, replacement(None)).serialize(out),
        (Layout::AppendWithDelays, ..) => (start, common, strict, TermsOfEach(append, layout)).serialize(out),
        (Layout::AppendWithTerms | Layout::AppendWithPriorities, ..) => {
            let none = ForbiddenSchedules::default();
            let forbidden = forbidden_schedules.as_ref().unwrap_or(&none);
            let fields = (start, common, strict, TermsOfEach(append, layout), owner, forbidden);
            if priorities.is_empty() { fields.serialize(out) } else { (fields, priorities).serialize(out) }
        }
        (Layout::AppendWithStrictKeys, .., Some(strict)) => (start, common, strict).serialize(out),
        (Layout::AppendWithFeeds, _, Some(feeds), _) => (start, quota, feeds).serialize(out),
        (Layout::AppendWithGroups, ..) => (start, quota, groups).serialize(out),
        _ => (start, common).serialize(out),
    }
}

/// Encodes the list with the terms of each task.
struct TermsOfEach<'a>(&'a Append, Layout);

impl Serialize for TermsOfEach<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let TermsOfEach(append, layout) = *self;
        match &append.options().terms {
            TaskTerms::Each(terms) if layout == Layout::AppendWithDelays => {
                out.collect_seq(terms.iter().map(|task| (task.wait.delay_ms().unwrap_or_default(), task.identity)))
            }
            TaskTerms::Each(terms) => out.collect_seq(terms),
            TaskTerms::Shared(terms) => out.collect_seq(std::iter::repeat_n(terms, append.messages.len().max(1))),
            TaskTerms::None => out.collect_seq(std::iter::empty::<Terms>()),
        }
    }
}

#[inline]
pub(super) fn decode<'de, A: SeqAccess<'de>>(layout: Layout, input: &mut A) -> Result<Append, A::Error> {
    let mut append = Append {
        settings: next(input)?,
        publisher: next(input)?,
        key: next(input)?,
        time: next(input)?,
        delay_ms: next(input)?,
        closes: next(input)?,
        messages: next(input)?,
        quota: None,
        options: None,
    };
    match layout {
        Layout::Append => {}
        Layout::AppendWithQuota => append.quota = Some(next(input)?),
        _ => return decode_options(layout, append, input),
    }
    Ok(append)
}

fn decode_options<'de, A: SeqAccess<'de>>(
    layout: Layout,
    mut append: Append,
    input: &mut A,
) -> Result<Append, A::Error> {
    let mut options = AppendOptions::NONE;
    let has_offer = matches!(layout, Layout::AppendConfiguredRun | Layout::AppendStoredRun);
    let offer = has_offer.then(|| next(input)).transpose()?;
    match layout {
        Layout::AppendWithGroups => (append.quota, options.groups) = next(input)?,
        Layout::AppendWithFeeds => (append.quota, options.feeds) = (next(input)?, Some(next(input)?)),
        _ => (options.keys, append.quota, options.groups, options.feeds, options.records) = next(input)?,
    }
    match layout {
        Layout::AppendWithStrictKeys => options.strict = Some(next(input)?),
        Layout::AppendReplacing | Layout::AppendConfiguredRun | Layout::AppendStoredRun => {
            let (strict, identity, offer_in_queue): (_, _, Option<Offer>) = next(input)?;
            options.strict = strict;
            options.terms = TaskTerms::Shared(Terms { wait: Wait::For(append.delay_ms), identity: Some(identity) });
            let run = match offer {
                Some(offer) if layout == Layout::AppendStoredRun => Some(ScheduledRun::Stored(offer, next(input)?)),
                Some(offer) => Some(ScheduledRun::Configured(offer)),
                None => offer_in_queue.map(ScheduledRun::InQueue),
            };
            options.run = run.map(Box::new);
        }
        Layout::AppendWithDelays => {
            let (strict, delays): (_, Vec<_>) = next(input)?;
            let terms = delays.into_iter().map(|(delay_ms, identity)| Terms { wait: Wait::For(delay_ms), identity });
            (options.strict, options.terms) = (strict, TaskTerms::Each(terms.collect()));
        }
        Layout::AppendWithTerms | Layout::AppendWithPriorities => {
            let (strict, terms, owner, forbidden) = next(input)?;
            (options.strict, options.terms, options.owner) = (strict, TaskTerms::new(terms, &options.groups), owner);
            options.forbidden_schedules =
                Some(forbidden).filter(|forbidden| *forbidden != ForbiddenSchedules::default());
            if layout == Layout::AppendWithPriorities {
                options.priorities = next(input)?;
            }
        }
        _ => {}
    }
    Ok(append.with(options))
}

/// An upper bound for the encoding of a message with its terms, a record or a run of a group, apart from frames and names.
const ITEM_BYTES: usize = 64;

impl Append {
    /// Estimates the encoded size of the messages and the options, at much less cost than [`encoded_len`].
    #[inline]
    pub fn estimated_bytes(&self) -> usize {
        let messages: usize = self.messages.iter().map(|message| ITEM_BYTES + message.frame.0.len()).sum();
        let Some(options) = self.options.as_deref() else { return messages };
        let AppendOptions {
            keys,
            strict,
            feeds,
            records,
            groups,
            terms: _,
            priorities,
            owner,
            forbidden_schedules,
            run,
        } = options;
        let records = records.iter().flat_map(|records| &records.records);
        messages
            + size_of_val(&keys[..])
            + priorities.len()
            + feeds.as_ref().map_or(0, |feeds| feeds.name.len() + size_of_val(&feeds.keys[..]))
            + records.map(|record| ITEM_BYTES + record.message.frame.0.len()).sum::<usize>()
            + groups.iter().map(|run| ITEM_BYTES + run.group.as_ref().map_or(0, String::len)).sum::<usize>()
            + run.as_deref().map_or(0, size_of_val)
            + encoded_len(&(strict, owner, forbidden_schedules))
    }
}
