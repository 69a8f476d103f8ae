//! The steps of `serve` that both servers share.
//!
//! A server calls [`prepare_node`], registers its signals, creates its shards' queues, and calls [`start_services`].
//! How it then starts the shards, and when it writes the startup message, depends on its runtime.

use wrs_core::boot::Boot;
use wrs_core::client_memory::ClientMemory;
use wrs_core::config::{Config, Options};
use wrs_core::id::ShardId;
use wrs_core::shard::Shard;

use crate::process::failure::Failure;
use crate::process::log::Log;
use crate::server::signals::SignalHandler;
use crate::server::start::Node;
use crate::services::outbox;
use crate::shard::mesh::Mesh;

/// Prepares a node with all of its options. Returns it with the function that creates each shard's state machine.
///
/// # Errors
/// Those of [`Node::prepare`], [`Node::with_authorize`] and [`Node::with_listeners`].
pub fn prepare_node(
    mut config: Config,
    options: &Options,
    warnings: &[String],
    log: Log,
) -> Result<(Node, impl Fn(ShardId, Boot) -> Shard + Clone + Send + use<>), Failure> {
    outbox::provide_token(&mut config, options).map_err(Failure::cannot("cannot create a token for WRS_OUTBOX"))?;
    // The limit applies to the whole node, so all shards share one count.
    let memory = ClientMemory::new(options.client_memory(&config));
    let node = Node::prepare_for(options, config, warnings, log)?
        .with_authorize(options)?
        .with_proxy(options)
        .with_listeners(options)?;
    let options = options.clone();
    let make_shard = move |here: ShardId, boot: Boot| {
        Shard::new(here, boot).with_usage().with_client_memory(memory.clone()).with_options(&options)
    };
    Ok((node, make_shard))
}

/// Starts the threads for the allocator, JWT keys, the bridge, the engine and the outbox, and returns the handler for the node's signals.
/// Call it once, before the shards start.
///
/// # Errors
/// A thread cannot be started.
pub fn start_services(node: &Node, mesh: &Mesh, options: &Options) -> Result<SignalHandler, Failure> {
    let config = &node.boot.config;
    #[cfg(feature = "mimalloc")]
    crate::process::allocator::start_releasing()
        .map_err(Failure::cannot("cannot start the thread that releases memory"))?;
    mesh.start_reloading(config.clone(), options, node.log.clone())
        .map_err(Failure::cannot("cannot start the thread that loads JWT keys"))?;
    mesh.start_bridge(config, options, node.log.clone())
        .map_err(Failure::cannot("cannot start the bridge's thread"))?;
    mesh.start_engine(options, node.log.clone()).map_err(Failure::cannot("cannot start the thread for WRS_ENGINE"))?;
    mesh.start_outbox(config, options, node.log.clone())
        .map_err(Failure::cannot("cannot start the thread for WRS_OUTBOX"))?;
    Ok(SignalHandler::new(config.clone(), mesh.clone(), node.log.clone()))
}
