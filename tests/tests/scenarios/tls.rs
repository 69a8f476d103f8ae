//! TLS: REST and WebSockets over it, reloading certificates, and other traffic on the TLS port.

use std::io::Write;
use std::time::Duration;

use wrs_tests::real::{Certificate, Http, Received, Runtime, Server, Stream, scenario, until};

fn encrypted(runtime: &Runtime, certificate: &Certificate, more: &[&str]) -> Server {
    let (cert, key) = (certificate.cert_setting(), certificate.key_setting());
    let settings = [&["--ssl", &cert, &key], more].concat();
    runtime.start(&settings).trusting(certificate)
}

#[test]
fn rest_and_websockets_work_over_tls() {
    scenario(|runtime| {
        let certificate = Certificate::new();
        let server = encrypted(runtime, &certificate, &[]);
        assert!(server.log()[0].contains("https://127.0.0.1:"), "{:?}", server.log());
        assert_eq!(server.get("/channels").status, 200);
        let channel = server.channel("pub-sub");
        let mut clients: Vec<_> = (0..4).map(|_| server.join(&channel)).collect();
        clients[0].send("by wss");
        for client in &mut clients {
            assert_eq!(client.text(), "by wss");
        }
        assert!(server.get("/").text().contains("https://"), "links on pages use https");
        let mut http = server.http();
        for _ in 0..20 {
            assert_eq!(http.call("GET", &channel.resource(), "").status, 200);
        }
        assert_eq!(server.delete(&channel.resource()).status, 200);
        assert!(clients.iter_mut().all(|client| client.closed() == 4404));
    });
}

#[cfg(unix)]
#[test]
fn certificates_are_read_again_on_sighup() {
    scenario(|runtime| {
        let mut certificate = Certificate::new();
        let server = encrypted(runtime, &certificate, &[]);
        let channel = server.channel("echo");
        let mut old = server.join(&channel);
        certificate.replace();
        server.signal("HUP");
        server.logged("certificates-read");
        let server = server.trusting(&certificate);
        // The connections stay open, so that they are spread over the shards.
        let mut connections: Vec<_> = (0..2 * runtime.shards).map(|_| server.http()).collect();
        for http in &mut connections {
            assert_eq!(http.call("GET", "/channels", "").status, 200);
        }
        old.send("the earlier connection still works");
        assert_eq!(old.text(), "the earlier connection still works");
    });
}

#[cfg(unix)]
#[test]
fn an_expired_certificate_gets_a_warning() {
    scenario(|runtime| {
        const WARNING: &str = "the certificate expired at 2020-01-02T00:00:00";
        let mut certificate = Certificate::new();
        let (cert, key) = (certificate.cert_setting(), certificate.key_setting());
        let check = || wrs_tests::real::exit_of(*runtime, &["--ssl", &cert, &key, "check"]);
        let (code, _, err) = check();
        assert!(code == Some(0) && !err.contains("expired"), "{err}");
        let server = encrypted(runtime, &certificate, &[]);
        certificate.expire();
        let (code, _, err) = check();
        assert!(code == Some(0) && err.contains(WARNING), "{err}");
        server.signal("HUP");
        assert!(server.logged("config-doubtful").contains(WARNING));
        server.logged("certificates-read");
    });
}

#[cfg(unix)]
#[test]
fn a_bad_certificate_does_not_replace_the_old_one() {
    scenario(|runtime| {
        let certificate = Certificate::new();
        let server = encrypted(runtime, &certificate, &[]);
        let path = certificate.directory().join("cert.pem");
        let whole = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<&str> = whole.lines().collect();
        // Write a chain in which the second certificate lacks one line.
        std::fs::write(&path, format!("{whole}{}\n{}", lines[..2].join("\n"), lines[3..].join("\n"))).unwrap();
        server.signal("HUP");
        let event = server.logged("certificates-refused");
        assert!(event.contains("WRS_SSL_CERT_PATH") && event.contains("PEM block 2"), "{event}");
        assert_eq!(server.get("/channels").status, 200);
    });
}

#[test]
fn plain_http_on_the_tls_port_gets_an_explanation() {
    scenario(|runtime| {
        let certificate = Certificate::new();
        let server = encrypted(runtime, &certificate, &[]);
        for body in ["", r#"{"pattern":"echo"}"#, &"x".repeat(200_000)] {
            let mut http = Http::new(Stream::plain(server.port));
            http.send("POST", "/channels", &[], body);
            assert!(http.read().problem(400).contains("use https:// or wss://"));
            assert_eq!(http.rest(), b"", "the connection ends");
        }
        assert_eq!(server.get("/channels").json()["data"].as_array().unwrap().len(), 0, "nothing is done without TLS");
    });
}

#[test]
fn garbage_on_the_tls_port_is_harmless() {
    scenario(|runtime| {
        let certificate = Certificate::new();
        let server = encrypted(runtime, &certificate, &[]);
        let channel = server.channel("echo");
        let mut client = server.join(&channel);
        for bytes in [&b"\0\0\0\0\0\0\0\0"[..], b"\x16\x03\x01\x00\x05hello", b"\x17\x03\x03\xff\xff", &[0xff; 5000]] {
            let mut stream = Stream::plain(server.port);
            let _ = stream.write_all(bytes);
            stream.finish();
            Http::new(stream).rest();
        }
        client.send("still here");
        assert_eq!(client.text(), "still here");
        assert_eq!(server.get("/readyz").status, 200);
    });
}

/// `WRS_HANDSHAKE_TIMEOUT` starts when the connection is accepted, so it includes the TLS handshake.
#[test]
fn a_handshake_that_takes_too_long_is_cut_off() {
    scenario(|runtime| {
        let certificate = Certificate::new();
        let server = encrypted(runtime, &certificate, &["WRS_HANDSHAKE_TIMEOUT=300ms"]);
        let start = std::time::Instant::now();
        let mut stream = Stream::plain(server.port);
        stream.write_all(b"\x16\x03\x01\x02\x00\x01\x00").unwrap();
        Http::new(stream).rest();
        let took = start.elapsed();
        assert!(took >= Duration::from_millis(290) && took < Duration::from_secs(5), "{took:?}");
        let mut shaken = server.http();
        shaken.write("GET /channels HTTP/1.1\r\nHost: a\r\n");
        shaken.read().problem(408);
    });
}

#[test]
fn large_messages_are_relayed_over_tls() {
    scenario(|runtime| {
        let certificate = Certificate::new();
        let server = encrypted(runtime, &certificate, &[]);
        let channel = server.channel("pub-sub");
        let (mut sender, mut receiver) = (server.join_as(&channel, "&echo=false"), server.join(&channel));
        for size in [1, 16_384, 65_536, 1 << 20] {
            let bytes: Vec<u8> = (0..size).map(|place: u32| (place.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
            sender.send_binary(&bytes);
            assert!(receiver.binary() == bytes, "{size} bytes");
        }
    });
}

#[cfg(unix)]
#[test]
fn a_drain_closes_tls_clients_with_1001() {
    scenario(|runtime| {
        let certificate = Certificate::new();
        let mut server = encrypted(runtime, &certificate, &[]);
        let channel = server.channel("echo");
        let mut clients: Vec<_> = (0..4).map(|_| server.join(&channel)).collect();
        server.signal("TERM");
        assert!(clients.iter_mut().all(|client| client.closed() == 1001));
        assert_eq!(server.wait().code(), Some(0));
    });
}

#[test]
fn a_half_closed_tls_client_is_removed() {
    scenario(|runtime| {
        let certificate = Certificate::new();
        let server = encrypted(runtime, &certificate, &[]);
        let channel = server.channel("pub-sub");
        let mut witness = server.join(&channel);
        for notified in [true, false] {
            let mut client = server.join_as(&channel, "&echo=false");
            client.send("the last word");
            if let (Stream::Encrypted(stream), true) = (client.socket.get_mut(), notified) {
                stream.conn.send_close_notify();
                stream.flush().unwrap();
            }
            client.socket.get_ref().finish();
            assert_eq!(witness.text(), "the last word");
            until("the client slot is free", || (server.clients(&channel) == 1).then_some(()));
            assert_eq!(client.recv(), Received::Lost);
        }
    });
}
