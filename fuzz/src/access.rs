//! Tokens, key sets and namespace files. A token without a valid signature is always refused, a signed one gets no more than it
//! lists, and a file is either usable or refused with an error of one line.

use std::fmt::Write;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use wrs_core::access;
use wrs_core::access::Reload;
use wrs_core::boot::Boot;
use wrs_core::config::{Config, HostFacts, Options};
use wrs_core::id::ConnId;
use wrs_core::input::Input;
use wrs_core::time::Time;

use crate::node::Node;

const NOW: Duration = Duration::from_secs(1_700_000_000);
const HOUR: Duration = Duration::from_secs(3_600);
/// A token of this size fits into a request line even if every byte is escaped.
const TOKEN_BYTES_MAX: usize = 4_096;
/// The headers of tokens for each public-key algorithm, without a `kid`.
const HEADERS: [&str; 3] = ["eyJhbGciOiJSUzI1NiJ9", "eyJhbGciOiJFUzI1NiJ9", "eyJhbGciOiJFZERTQSJ9"];

/// The first byte selects what the rest is: `t` a token, `c` claims to sign, `k` a key set, anything else a namespace file.
pub(crate) fn run(data: &[u8]) {
    let [kind, input @ ..] = data else { return };
    let (boot, options) = setup();
    let mut server = Server { node: Node::with_boot(boot, options), connections: 0 };
    server.node.now = Time::ZERO;
    server.node.handle(0, Input::Clock { since_epoch: NOW });
    // After a requested load, no token waits for another one.
    server.reload(&Reload::keys(Ok(br#"{"keys":[]}"#), true));
    match kind {
        // A token gets 503 if no load has looked for its key.
        b't' => assert!(matches!(server.status("room:1", &input[..input.len().min(TOKEN_BYTES_MAX)]), 401 | 503)),
        b'c' => {
            let claims = String::from_utf8_lossy(input);
            let Ok(token) = access::sign(options, "ada", NOW, HOUR, &claims) else { return };
            let status = server.status("room:1", token.as_bytes());
            let may_be_listed = claims.contains("room:") || claims.contains('\\');
            assert!(matches!(status, 401 | 403) || (status == 404 && may_be_listed), "{status}");
        }
        b'k' => {
            server.reload(&Reload::keys(Ok(input), true));
            for (header, length) in HEADERS.into_iter().zip([342, 86, 86]) {
                let token = format!("{header}.e30.B{}", "A".repeat(length - 1));
                assert!(matches!(server.status("room:1", token.as_bytes()), 401 | 503));
            }
        }
        _ => {
            let reload = Reload::namespaces(Ok(input), &boot.config);
            let is_valid = reload.is_ok();
            server.reload(&reload);
            let claims = r#"{"org":["a",1],"realm":{"roles":["staff"]}}"#;
            let token = access::sign(options, "ada", NOW, HOUR, claims).unwrap();
            for name in ["room:1", "room:a:b", "user:ada"] {
                let statuses = (server.status(name, b""), server.status(name, token.as_bytes()));
                // A user may do whatever an anonymous client may.
                assert!(statuses == (401, 403) || (is_valid && matches!(statuses, (401 | 404, 404))), "{statuses:?}");
            }
        }
    }
}

fn setup() -> &'static (Boot, Options) {
    static SETUP: OnceLock<(Boot, Options)> = OnceLock::new();
    SETUP.get_or_init(|| {
        let settings = [("WRS_JWT_SECRET", "only a test knows this long secret"), ("WRS_JWT_KEYS", "keys.json")];
        let variables = settings.map(|(name, value)| (name.into(), value.into()));
        let (_, options) = Options::parse_os([], variables, &HostFacts::default()).unwrap();
        (Boot::new(Arc::new(Config { shards: 1, ..Config::default() }), [3; 32], 8080, None), options)
    })
}

/// A node of one shard.
struct Server {
    node: Node,
    connections: u32,
}

impl Server {
    fn reload(&mut self, reload: &Reload) {
        let line = reload.event().text(4).to_string();
        assert!(!line.contains(['\n', '\r']), "{line}");
        self.node.reload(reload);
    }

    /// Requests a channel that does not exist, so 404 means that the client is authorized for it.
    fn status(&mut self, name: &str, token: &[u8]) -> u16 {
        let mut request = format!("GET /channels/{name}?token=");
        for byte in token {
            match byte.is_ascii_alphanumeric() {
                true => request.push(char::from(*byte)),
                false => write!(request, "%{byte:02X}").unwrap(),
            }
        }
        request.push_str(" HTTP/1.1\r\nHost: a\r\n\r\n");
        self.connections += 1;
        let conn = ConnId { index: self.connections, generation: 0 };
        self.node.open(0, conn);
        self.node.handle(0, Input::Received { conn, bytes: &mut request.into_bytes() });
        let response = &self.node.sent[&(0, conn)];
        std::str::from_utf8(&response[9..12]).unwrap().parse().unwrap()
    }
}
