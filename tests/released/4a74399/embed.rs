//! What `4a74399` made public. The rest of its program is that of `09994aa`, and so is its example host.

pub fn main() {
    use wrs_core::{action::Actions, host::Machine, id::ConnId, shard::Shard, time::Time};

    let _unencrypted: fn(&mut Shard, Time, ConnId, &mut Actions) = <Shard as Machine>::unencrypted;
}
