//! What `cf99715` made public. The rest of its program is that of `09994aa`, and so is its example host.

pub fn main() {
    use wrs_core::{
        action::Actions,
        host::Machine,
        id::ConnId,
        shard::Shard,
        shared::{Link, SessionId},
        time::Time,
    };

    let _acknowledged: fn(&mut Shard, Time, ConnId, u64, u64, &mut Actions) = <Shard as Machine>::acknowledged;
    let _on_traffic: fn(&mut Link, Time, &SessionId) = Link::on_traffic;
}
