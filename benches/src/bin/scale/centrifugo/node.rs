//! Starts a node of Centrifugo 6 with the namespace that wrs has in [`crate::shared`].

use std::io;

use serde_json::json;
use wrs_benches::load::server::Server;
use wrs_benches::load::tokens::{API_TOKEN, JWT_SECRET};

use crate::run::Run;
use crate::shared::HISTORY_MESSAGES;
use crate::valkey::Valkey;

pub(crate) fn start(run: &Run, program: &str, engine: Option<&Valkey>) -> io::Result<Server> {
    let namespaces = json!([{
        "name": "bench",
        "allow_subscribe_for_client": true,
        "history_size": HISTORY_MESSAGES,
        "history_ttl": "1h",
        // Subscribers then get a position from which they can resume, as they always do in wrs.
        "force_recovery": true,
    }]);
    let (namespaces, url) = (namespaces.to_string(), engine.map(Valkey::url));
    let mut settings = vec![
        ("HTTP_SERVER_ADDRESS", "127.0.0.1"),
        ("USAGE_STATS_DISABLED", "true"),
        ("LOG_LEVEL", "error"),
        ("HTTP_API_KEY", API_TOKEN),
        ("CLIENT_TOKEN_HMAC_SECRET_KEY", JWT_SECRET),
        ("CLIENT_PING_INTERVAL", "1h"),
        ("CHANNEL_NAMESPACES", &namespaces),
        // These two reduce the memory of a connection.
        ("WEBSOCKET_USE_WRITE_BUFFER_POOL", "true"),
        ("WEBSOCKET_READ_BUFFER_SIZE", "512"),
    ];
    if let Some(url) = &url {
        settings.extend([("ENGINE_TYPE", "redis"), ("ENGINE_REDIS_ADDRESS", url)]);
    }
    let environment: Vec<_> =
        settings.into_iter().map(|(name, value)| (format!("CENTRIFUGO_{name}"), value.to_owned())).collect();
    Server::start(&format!("{program} --http_server.port {{port}}"), run.server_core(), false, &environment)
}
