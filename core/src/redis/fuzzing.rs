//! The fuzz targets' entry to the decoders that need no state of the link.

use wrs_storage::protocol::{Batch, Start, Wanted};

use super::connections::slots::{Redirect, SLOTS, SlotMap};
use super::coordination::revocation_list;
use super::histories::wildcard_calls;
use super::state::definition_list;
use super::wire::scripts::{self, Reply};
use crate::base::name::ChannelName;
use crate::codec::frame;

/// Passes a reply to each decoder, and a string also as a notification and a stored value. Panics if a result is inconsistent.
pub fn check_reply(reply: &Reply) {
    let wanted = Wanted { start: Start::Oldest, before: None, limit: 10, newest: false, follow: true };
    if let Some((page, ..)) = scripts::decode_page(reply, &wanted, None) {
        let page = page.contents;
        assert_eq!(page.follows, page.before.offset + count_messages(&page.batches) == page.end.offset);
    }
    if let Some(results) = scripts::decode_results(reply, 2) {
        assert_eq!(results.len(), 2, "each append needs one result");
    }
    if let Some(Redirect::Moved(slot, _)) = Redirect::decode(reply, "engine") {
        assert!(slot < SLOTS);
    }
    if let Some(slots) = SlotMap::decode(reply, "engine") {
        assert!(slots.owners().next().is_some());
    }
    if let Some((user, entry)) = reply.text().and_then(revocation_list::decode_change) {
        let again = revocation_list::decode_entry(&user, &revocation_list::encode_entry(&entry));
        assert!(again.is_some_and(|(_, again)| again == entry));
    }
    if let Some((bytes, name)) = reply.bytes().zip(ChannelName::parse("feed:all").ok()) {
        check_string(bytes, name);
    }
}

fn check_string(bytes: &[u8], name: ChannelName) {
    if let Some(notification) = scripts::decode_notification(bytes) {
        assert_eq!(notification.end - notification.before.offset, count_messages(&notification.batches));
    }
    // A relay writes the definitions back after the engine has lost them.
    let rewrite = |bytes: &[u8]| definition_list::decode(&name, bytes).map(|found| definition_list::encode(&found));
    if let Some(written) = rewrite(bytes) {
        assert_eq!(rewrite(&written), Some(written));
    }
    wildcard_calls::decode_change(bytes);
    wildcard_calls::decode_latest(bytes, &[name]);
}

/// Also checks that the batches consist of whole frames, because subscribers receive them unchanged.
fn count_messages(batches: &[Batch]) -> u64 {
    let count = |batch: &Batch| {
        let frames = &batch.frames.0;
        assert_eq!(frame::ranges(frames).last().map(|last| last.end), Some(frames.len()));
        frame::count(frames) as u64
    };
    batches.iter().map(count).sum()
}
