//! A connection that is paused for one channel's backlog is read again when that channel is removed, and keeps it from expiring.

use std::time::Duration;

use serde_json::json;

use super::app::{API_TOKEN, App};
use super::stores::{Store, on_stores};

#[derive(Clone, Copy, Debug)]
enum Removal {
    Delete,
    Reset,
    Expiry,
}

/// The store must be able to stall, so this does not run on histories in memory. The closing simulation covers those.
fn removing_a_channel_resumes_its_publishers() {
    for removal in [Removal::Delete, Removal::Reset, Removal::Expiry] {
        let namespaces = json!({
            "doc": {"pattern": "pub-sub", "history": {"bytes": "16MiB"}, "timeout": "1s"},
            "live": {"pattern": "pub-sub"},
        });
        let mut app = App::start(&namespaces, &["WRS_MAX_MESSAGE_SIZE=4MiB"]);
        app.manage("POST", "/channels/doc:1/messages", "first");
        let mut socket = app.socket("/connect", API_TOKEN);
        app.frames(&mut socket);

        app.node.holds_storage = true;
        let engine = app.node.engine.take();
        app.call(&mut socket, &json!({"op": "publish", "id": 1, "channel": "doc:1", "data": "x".repeat(3 << 20)}));
        assert!(app.node.is_paused(socket.conn), "{removal:?}");
        match removal {
            Removal::Delete => _ = app.send("DELETE", "/channels/doc:1", API_TOKEN, "", ""),
            Removal::Reset => _ = app.send("DELETE", "/reset", API_TOKEN, "", ""),
            Removal::Expiry => {}
        }
        app.wait(Duration::from_millis(1_500));
        // Only the engine can delete a shared channel. It stores the message first.
        if matches!(removal, Removal::Delete) && engine.is_some() {
            assert!(app.node.is_paused(socket.conn));
            app.node.engine = engine;
            app.wait(Duration::from_millis(500));
            assert!(!app.node.is_paused(socket.conn));
            assert_eq!(app.frames(&mut socket)[0]["event"], "ok");
            continue;
        }
        // A publish that waits for its receipt is a use.
        let is_kept = matches!(removal, Removal::Expiry);
        assert_eq!(app.node.is_paused(socket.conn), is_kept, "{removal:?}");
        if !is_kept {
            assert_eq!(app.frames(&mut socket)[0]["code"], "no-channel", "{removal:?}");
        }

        app.node.holds_storage = false;
        app.node.engine = engine;
        if is_kept {
            app.wait(Duration::from_millis(500));
            let frames = app.frames(&mut socket);
            assert_eq!(frames[0]["event"], "ok", "{frames:?}");
            assert!(!app.node.is_paused(socket.conn));
        }
        let frames = app.call(&mut socket, &json!({"op": "publish", "id": 2, "channel": "live:1", "data": "x"}));
        assert_eq!(frames[0]["event"], "ok", "{removal:?}");
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn removing_a_channel_resumes_its_publishers_in_every_store() {
    on_stores(&[Store::Disk, Store::Redis], &[removing_a_channel_resumes_its_publishers]);
}
