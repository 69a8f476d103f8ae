//! A replica's node is killed and restarts at once, while an operator keeps asking whether another node may stop.

use super::connection::Connection;
use super::context::{Channel, Context};
use super::driver::Driver;
use super::saturation;
use crate::sim::{MILLI, SECOND};

fn can_stop(driver: &mut Driver, slot: usize) -> Result<bool, String> {
    let mut request = Connection::request(&mut driver.cx.world, (slot, 0), "GET /cluster/can-stop", "", "");
    for _ in 0..1_000 {
        driver.step(MILLI)?;
        if let Some(reply) = request.reply(&mut driver.cx.world) {
            return Ok(reply.status == 200);
        }
    }
    Err("can-stop does not respond".to_owned())
}

fn await_permission(driver: &mut Driver, slot: usize) -> Result<(), String> {
    let deadline = driver.cx.world.state.now() + 60 * SECOND;
    while !can_stop(driver, slot)? {
        ensure!(driver.cx.world.state.now() < deadline, "can-stop never succeeded in a healthy cluster");
        driver.step(100 * MILLI)?;
    }
    Ok(())
}

/// The restarted node cannot open its replica for a while. In odd runs, the leader's storage thread is late to notice the restart.
///
/// # Errors
/// A node may stop before that replica is open, or still may not afterwards.
pub fn run(seed: u64) -> Result<(), String> {
    let mut driver = Driver::new(Context::new(saturation::world(seed)));
    let channel =
        Channel::from_response(&driver.request(None, "POST /channels", r#"{"pattern":"pub-sub","durable":true}"#)?);
    driver.request(None, &format!("POST {}", channel.path("/messages")), "first")?;
    let threads = &driver.cx.world.state.storage;
    let leader =
        threads.iter().position(|thread| thread.status().leadership.is_some()).ok_or("the storage has no leader")?;
    let restarted = (leader + 1) % 3;
    let queried = if seed % 4 < 2 { leader } else { (leader + 2) % 3 };
    await_permission(&mut driver, queried)?;

    let world = &mut driver.cx.world;
    let opens_at = world.state.now() + 3 * SECOND;
    world.stop(restarted, false, false);
    world.start(restarted);
    world.state.storage[restarted].hang_until(opens_at);
    if seed % 2 == 1 {
        world.state.storage[leader].hang_until(opens_at - 1_500 * MILLI);
    }
    // The other nodes see the old connections close.
    driver.run_for(100 * MILLI)?;
    while driver.cx.world.state.now() < opens_at - 100 * MILLI {
        ensure!(!can_stop(&mut driver, queried)?, "can-stop allowed a second of three nodes to stop");
    }
    await_permission(&mut driver, queried)
}
