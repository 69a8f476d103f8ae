//! Runs the same scenarios on each store of histories.
//!
//! A scenario is a test whose histories are in memory. [`on_stores`] runs it again with those histories in other stores. Redis has
//! no scoped tokens or settings per channel, so the scenarios of those features list only [`Store::Disk`].

use std::cell::Cell;

use serde_json::Value;
use wrs_tests::kit::node::Node;
use wrs_tests::sim::shared::redis::{Engine, Kind};
use wrs_tests::sim::shared::relay::start_with_engine;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Store {
    Memory,
    Disk,
    /// The model of it, and then the real servers of `WRS_TEST_REDIS`.
    Redis,
}

thread_local! {
    static STORE: Cell<Store> = const { Cell::new(Store::Memory) };
}

pub(crate) fn on_stores(stores: &[Store], scenarios: &[fn()]) {
    let run = |place: &str| {
        for (index, scenario) in scenarios.iter().enumerate() {
            eprintln!("scenario {index} on {place}");
            scenario();
        }
    };
    for store in stores {
        STORE.set(*store);
        run(&format!("{store:?}"));
        #[cfg(target_os = "linux")]
        if *store == Store::Redis {
            super::real_redis::on_real_servers(run);
        }
    }
    STORE.set(Store::Memory);
}

pub(crate) fn current_store() -> Store {
    STORE.get()
}

/// Puts a channel's history, and with Redis also its presence, into the current store.
pub(crate) fn choose_storage(settings: &mut Value) {
    let is_room = settings["presence"] == true && settings["pattern"] == "pub-sub";
    match STORE.get() {
        Store::Disk if settings.get("history").is_some() => settings["durable"] = true.into(),
        Store::Redis if settings.get("history").is_some() || is_room => settings["shared"] = true.into(),
        Store::Memory | Store::Disk | Store::Redis => {}
    }
}

/// Starts a node that has the current store.
pub(crate) fn start_node(settings: &[&str]) -> Node {
    #[cfg(target_os = "linux")]
    if let Some(node) = super::real_redis::start_node(settings) {
        return node;
    }
    match STORE.get() {
        Store::Memory => Node::start(settings),
        Store::Disk => Node::start(&[settings, &["WRS_DATA_DIR=data"]].concat()),
        Store::Redis => start_with_engine(settings, Engine::new(Kind::Single)),
    }
}
