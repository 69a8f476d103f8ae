//! HTTP/1.1 on the wire: keep-alive, pipelining, bodies, malformed requests and timeouts.

use std::io::Write;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use wrs_tests::real::{Http, Server, scenario, scenario_with_example_host};

const ECHO: &str = r#"{"pattern":"echo"}"#;

/// Asserts that the server is still ready, for use after bad input.
fn assert_ready(server: &Server) {
    assert_eq!(server.get("/readyz").status, 200);
}

/// Asserts that the server has closed the connection.
fn assert_closed(mut http: Http) {
    http.ends();
}

#[test]
fn a_connection_carries_many_requests() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let mut http = server.http();
        for _ in 0..50 {
            let id = http.call("POST", "/channels", ECHO).json()["data"]["id"].as_str().unwrap().to_owned();
            assert_eq!(http.call("GET", &format!("/channels/{id}"), "").status, 200);
            assert_eq!(http.call("DELETE", &format!("/channels/{id}"), "").status, 200);
            http.call("GET", &format!("/channels/{id}"), "").problem(404);
        }
        assert_eq!(http.call("GET", "/channels", "").json()["data"].as_array().unwrap().len(), 0);
    });
}

#[test]
fn pipelined_requests_get_responses_in_order() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("echo");
        let mut http = server.http();
        let mut batch = String::new();
        for round in 0..40 {
            batch += "GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n";
            batch += &format!("GET {} HTTP/1.1\r\nHost: a\r\n\r\n", channel.resource());
            batch += "GET /nothing HTTP/1.1\r\nHost: a\r\n\r\n";
            batch += &format!("POST /channels HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{ECHO}", ECHO.len());
            batch += &format!("GET /channels?limit={} HTTP/1.1\r\nHost: a\r\n\r\n", round + 1);
            batch += "OPTIONS /channels HTTP/1.1\r\nHost: a\r\n\r\n";
        }
        http.write(&batch);
        for round in 0..40 {
            assert_eq!(http.read().status, 200);
            assert_eq!(http.read().json()["data"]["id"], channel.id.as_str());
            assert_eq!(http.read().status, 404);
            assert_eq!(http.read().status, 201);
            assert_eq!(http.read().json()["data"].as_array().unwrap().len(), round + 1);
            assert_eq!(http.read().status, 204);
        }
    });
}

#[test]
fn a_client_may_end_the_connection() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let mut http = server.http();
        http.send("GET", "/channels", &[("Connection", "close")], "");
        let response = http.read();
        assert_eq!((response.status, response.header("Connection")), (200, Some("close")));
        assert_closed(http);
    });
}

#[test]
fn http_1_0_ends_the_connection() {
    scenario_with_example_host(|runtime| {
        let server = runtime.start(&[]);
        for path in ["/healthz", "/channels"] {
            let mut http = server.http();
            http.write(format!("GET {path} HTTP/1.0\r\n\r\n"));
            let response = http.read();
            assert_eq!(response.status, 200);
            assert_eq!(response.header("Transfer-Encoding"), None, "HTTP/1.0 has no chunked encoding");
            assert_closed(http);
        }
        let mut http = server.http();
        http.write("GET /healthz HTTP/1.0\r\nConnection: keep-alive\r\n\r\n");
        assert_eq!(http.read().status, 200);
        assert_eq!(http.call("GET", "/healthz", "").status, 200, "the client asked for keep-alive");
    });
}

#[test]
fn a_chunked_body_is_accepted() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let mut http = server.http();
        let head = "POST /channels HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
        for body in [
            "12\r\n{\"pattern\":\"echo\"}\r\n0\r\n\r\n",
            "1\r\n{\r\n10;name=value\r\n\"pattern\":\"echo\"\r\n1\r\n}\r\n000\r\nTrailer: x\r\n\r\n",
        ] {
            http.write(format!("{head}{body}"));
            assert_eq!(http.read().status, 201, "{body}");
        }
        for broken in ["x\r\n", "-1\r\n", "12\r\n{\"pattern\":\"echo\"}0\r\n\r\n", "ffffffffffffffffff\r\n", "12\n"] {
            let mut http = server.http();
            http.write(format!("{head}{broken}"));
            let response = http.read();
            assert!(matches!(response.status, 400 | 413), "{broken}: {}", response.status);
            assert_closed(http);
        }
        assert_ready(&server);
    });
}

#[test]
fn a_body_waits_for_100_continue() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_BODY_SIZE=100"]);
        let mut http = server.http();
        let head = |length: usize, expect: &str| {
            format!("POST /channels HTTP/1.1\r\nHost: a\r\nExpect: {expect}\r\nContent-Length: {length}\r\n\r\n")
        };
        http.write(head(ECHO.len(), "100-continue"));
        assert_eq!(http.read().status, 100);
        http.write(ECHO);
        assert_eq!(http.read().status, 201);
        http.write(head(ECHO.len(), "a-miracle"));
        http.read().problem(417);
        let mut large = server.http();
        large.write(head(101, "100-continue"));
        large.read().problem(413);
    });
}

#[test]
fn every_response_has_a_date_header() {
    scenario_with_example_host(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("echo");
        let second = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let before = second();
        let responses = [
            server.get("/"),
            server.get("/channels"),
            server.get("/nothing"),
            server.send("OPTIONS", "/channels", &[], ""),
            server.raw("not http\r\n\r\n"),
            server.ask(&channel.path(""), &[]),
        ];
        let between: Vec<String> = (before..=second())
            .map(|second| httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(second)))
            .collect();
        for response in responses {
            let date = response.header("Date").unwrap_or_else(|| panic!("{response:?}"));
            assert!(between.iter().any(|second| second == date), "{date} is none of {between:?}");
        }
    });
}

#[test]
fn request_smuggling_is_refused() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for fields in [
            "Host: a\r\nContent-Length: 4\r\nTransfer-Encoding: chunked",
            "Host: a\r\nContent-Length: 4\r\nContent-Length: 5",
            "Host: a\r\nContent-Length: 4, 4",
            "Host: a\r\nContent-Length: +4",
            "Host: a\r\nContent-Length: 0x4",
            "Host: a\r\nContent-Length: 99999999999999999999",
            "Host: a\r\nTransfer-Encoding: chunked, identity",
            "Host: a\r\nTransfer-Encoding: xchunked",
            "Host: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
            "Host: a\r\nTransfer-Encoding : chunked",
            "Host: a\r\nTransfer-Encoding:\x0bchunked",
            "Host: a\r\n Transfer-Encoding: chunked",
            "Host: a\r\nContent-Length: 4\nX: y",
            "Host: a\r\nHost: b",
            "Host: a b",
            "X: y",
            "Host: a\r\nX\x00: y",
        ] {
            let mut http = server.http();
            http.write(format!(
                "POST /channels HTTP/1.1\r\n{fields}\r\n\r\nabcdGET /smuggled HTTP/1.1\r\nHost: a\r\n\r\n"
            ));
            let response = http.read();
            assert!(matches!(response.status, 400 | 413 | 501), "{fields:?}: {}", response.status);
            response.problem(response.status);
            assert_eq!(response.header("Connection"), Some("close"), "{fields:?}");
            assert_closed(http);
        }
        assert_ready(&server);
    });
}

#[test]
fn garbage_is_refused_and_harmless() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("echo");
        let mut client = server.join(&channel);
        let hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";
        for (bytes, status) in [
            (&hello[..], 400),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 505),
            (b"GET / HTTP/3.0\r\nHost: a\r\n\r\n", 505),
            (b"GET /\r\n\r\n", 400),
            (b"GET  / HTTP/1.1\r\nHost: a\r\n\r\n", 400),
            (b"GET / HTTP/1.1\nHost: a\n\n", 400),
            (b"\0\0\0\0\0\0\0\0\r\n\r\n", 400),
            (b"GET /%zz HTTP/1.1\r\nHost: a\r\n\r\n", 400),
            (b"GET /%00 HTTP/1.1\r\nHost: a\r\n\r\n", 400),
            (b"GET nowhere HTTP/1.1\r\nHost: a\r\n\r\n", 400),
            (b"hello, is there anybody in there?\r\n\r\n", 400),
        ] {
            let mut http = server.http();
            http.write(bytes);
            http.read().problem(status);
            assert_closed(http);
        }
        let mut noise = 1u32;
        for _ in 0..30 {
            let bytes: Vec<u8> = (0..500)
                .map(|_| (noise = noise.wrapping_mul(1_664_525).wrapping_add(1_013_904_223), (noise >> 24) as u8).1)
                .collect();
            let mut http = server.http();
            let _ = http.stream.write_all(&bytes);
            http.stream.finish();
            http.rest();
        }
        client.send("still here");
        assert_eq!(client.text(), "still here");
        assert_ready(&server);
    });
}

#[test]
fn a_slowly_sent_head_times_out() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_HANDSHAKE_TIMEOUT=400ms"]);
        let mut http = server.http();
        let start = Instant::now();
        http.write("GET /channels HTTP/1.1\r\nHost: a\r\n");
        // Further bytes do not extend the deadline. A write may fail once the server has closed the connection.
        while start.elapsed() < Duration::from_millis(1_200) {
            if http.stream.write_all(b"X: y\r\n").is_err() {
                break;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        http.read().problem(408);
        assert_closed(http);
        assert_ready(&server);
    });
}

#[test]
fn a_slowly_sent_body_times_out() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_HANDSHAKE_TIMEOUT=400ms"]);
        let mut http = server.http();
        let start = Instant::now();
        http.write("POST /channels HTTP/1.1\r\nHost: a\r\nContent-Length: 50000\r\n\r\n");
        while start.elapsed() < Duration::from_millis(1_200) {
            if http.stream.write_all(b" ").is_err() {
                break;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        http.read().problem(408);
        assert_closed(http);
        assert_ready(&server);
    });
}

#[test]
fn a_silent_connection_is_closed() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_HANDSHAKE_TIMEOUT=200ms"]);
        let start = Instant::now();
        let mut http = server.http();
        http.read().problem(408);
        assert_closed(http);
        assert!(start.elapsed() >= Duration::from_millis(190));
    });
}

/// After a reset, the kernel reuses the file descriptor for the next connection. The server must not attribute that
/// connection's bytes to the old one.
#[test]
fn resets_do_not_affect_later_connections() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_HANDSHAKE_TIMEOUT=2000"]);
        for _ in 0..500 {
            let mut resetting: Vec<_> = (0..3).map(|_| server.http()).collect();
            for http in &mut resetting {
                // Closing a socket with an unread response sends a reset.
                http.write("GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n");
                assert!(http.stream.wait_for_bytes().unwrap());
            }
            drop(resetting);
            assert_eq!(server.get("/healthz").status, 200);
        }
    });
}

#[test]
fn an_idle_connection_is_closed() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_KEEPALIVE_TIMEOUT=300ms", "WRS_HANDSHAKE_TIMEOUT=5000"]);
        let mut http = server.http();
        let start = Instant::now();
        assert_eq!(http.call("GET", "/healthz", "").status, 200);
        assert_closed(http);
        let idle = start.elapsed();
        assert!(idle >= Duration::from_millis(290) && idle < Duration::from_secs(4), "{idle:?}");
    });
}

/// Requests that arrive while the server process is stopped are served, although their deadlines have passed when it resumes.
#[cfg(unix)]
#[test]
fn a_frozen_server_serves_the_requests_that_arrived_meanwhile() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_KEEPALIVE_TIMEOUT=2000", "WRS_HANDSHAKE_TIMEOUT=2000"]);
        let request = "GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n";
        let mut idle: Vec<_> = (0..10).map(|_| server.http()).collect();
        let mut begun: Vec<_> = (0..10).map(|_| server.http()).collect();
        for (idle, begun) in idle.iter_mut().zip(&mut begun) {
            idle.write(request);
            assert_eq!(idle.read().status, 200);
            begun.write(&request[..20]);
        }
        server.signal("STOP");
        for http in &mut idle {
            http.write(request);
        }
        for http in &mut begun {
            http.write(&request[20..]);
        }
        std::thread::sleep(Duration::from_millis(2_200));
        server.signal("CONT");
        for http in idle.iter_mut().chain(&mut begun) {
            assert_eq!(http.read().status, 200);
        }
    });
}

/// If the server process is stopped between building a response and writing it, the delay is not blamed on the client.
#[cfg(unix)]
#[test]
fn a_server_frozen_while_responding_completes_its_responses() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_KEEPALIVE_TIMEOUT=200ms"]);
        for round in 0..10 {
            let mut asking: Vec<_> = (0..60).map(|_| server.http()).collect();
            for http in &mut asking {
                http.write("GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n");
            }
            std::thread::sleep(Duration::from_micros(50 * round));
            server.signal("STOP");
            std::thread::sleep(Duration::from_millis(220));
            server.signal("CONT");
            for http in &mut asking {
                assert_eq!(http.read().status, 200);
            }
        }
    });
}

/// After the response, the node reads and discards input for up to 1 s. Closing a socket with unread bytes would send a reset,
/// and the client could lose the response.
#[test]
fn a_response_arrives_while_the_client_keeps_sending() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for _ in 0..5 {
            let mut http = server.http();
            http.write("POST /channels HTTP/1.1\r\nHost: a\r\nContent-Length: 2000000\r\n\r\n");
            let piece = vec![b' '; 64 << 10];
            for _ in 0..20 {
                if http.stream.write_all(&piece).is_err() {
                    break;
                }
            }
            http.read().problem(413);
        }
        assert_ready(&server);
    });
}

#[test]
fn a_half_closed_client_gets_its_response() {
    scenario_with_example_host(|runtime| {
        let server = runtime.start(&[]);
        let mut http = server.http();
        http.send("POST", "/channels", &[], ECHO);
        http.send("GET", "/channels", &[], "");
        http.stream.finish();
        assert_eq!(http.read().status, 201);
        assert_eq!(http.read().json()["data"].as_array().unwrap().len(), 1);
        assert_closed(http);
    });
}

#[test]
fn a_request_split_anywhere_is_the_same_request() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let mut http = server.http();
        let request = format!("\r\nPOST /channels HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{ECHO}", ECHO.len());
        for byte in request.as_bytes() {
            http.write([*byte]);
        }
        assert_eq!(http.read().status, 201);
        for cut in (1..request.len()).step_by(7) {
            let (front, back) = request.split_at(cut);
            http.write(front);
            http.write(back);
            assert_eq!(http.read().status, 201, "cut at {cut}");
        }
    });
}
