//! Runs a server as a child process, on ports that the system chooses, and kills it when the test ends.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Instant;

use serde_json::Value;

use super::{Events, Http, Objects, PATIENCE, Response, Runtime, Stream, Ws, process, upgrade_request};

/// The output that a child has written so far.
#[derive(Default)]
struct Written {
    lines: Vec<String>,
    ended: bool,
    /// Whether reading is paused.
    left: bool,
}

/// Collects the lines of one of a child's output streams on a background thread.
#[derive(Clone, Default)]
struct Lines(Arc<(Mutex<Written>, Condvar)>);

impl Lines {
    fn follow(&self, from: impl Read + Send + 'static) {
        let lines = self.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(from).lines().map_while(Result::ok) {
                let mut state = lines.0.0.lock().unwrap();
                state.lines.push(line);
                lines.0.1.notify_all();
                while state.left {
                    state = lines.0.1.wait(state).unwrap();
                }
            }
            lines.0.0.lock().unwrap().ended = true;
            lines.0.1.notify_all();
        });
    }

    fn all(&self) -> Vec<String> {
        self.0.0.lock().unwrap().lines.clone()
    }

    /// Waits for the first line for which `find` returns a value. Returns `None` if the output ends or the wait times
    /// out.
    fn wait_for<T>(&self, find: impl Fn(&String) -> Option<T>) -> Option<T> {
        let start = Instant::now();
        let mut state = self.0.0.lock().unwrap();
        loop {
            if let Some(found) = state.lines.iter().find_map(&find) {
                return Some(found);
            }
            if state.ended || start.elapsed() > PATIENCE {
                return None;
            }
            state = self.0.1.wait_timeout(state, PATIENCE).unwrap().0;
        }
    }

    /// Pauses reading after the next line, or resumes it.
    fn leave(&self, left: bool) {
        self.0.0.lock().unwrap().left = left;
        self.0.1.notify_all();
    }

    /// Waits until the output has been read to its end, unless reading is paused.
    fn wait_for_end(&self) {
        let state = self.0.0.lock().unwrap();
        let waited = self.0.1.wait_timeout_while(state, PATIENCE, |state| !state.ended && !state.left).unwrap().1;
        assert!(!waited.timed_out() || std::thread::panicking(), "a child of the server holds its output open");
    }
}

/// A channel that a test has created.
#[derive(Clone, Debug)]
pub struct Channel {
    /// The channel's id.
    pub id: String,
    /// The channel's token.
    pub token: String,
}

impl Channel {
    /// The WebSocket path, including the token. `more` is appended to the query, as in `&echo=false`.
    pub fn path(&self, more: &str) -> String {
        self.below("connect", more)
    }

    /// The path of a subresource such as `messages`, including the token.
    pub fn below(&self, name: &str, more: &str) -> String {
        format!("/channels/{}/{name}?token={}{more}", self.id, self.token)
    }

    /// The path of the channel itself.
    pub fn resource(&self) -> String {
        format!("/channels/{}", self.id)
    }
}

/// A running server. Dropping it kills the process, and fails the test if the server has panicked or dropped an
/// internal message.
pub struct Server {
    /// The API port.
    pub port: u16,
    /// The cluster port.
    pub node_port: u16,
    /// The server's binary and number of shards.
    pub runtime: Runtime,
    child: Child,
    out: Lines,
    err: Lines,
    tls: Option<Arc<rustls::ClientConfig>>,
}

fn command(runtime: Runtime, settings: &[&str]) -> Command {
    let wrap = settings.iter().find_map(|setting| setting.strip_prefix("sh:"));
    let binary = runtime.kind.binary();
    let hosts = settings.iter().find_map(|setting| setting.strip_prefix("hosts:"));
    let mut command = match wrap {
        // Run a shell command such as `ulimit -n 64` first, and then replace the shell with the server.
        Some(before) => {
            let mut shell = Command::new("sh");
            shell.args(["-c", &format!("{before}; exec \"$0\" \"$@\"")]).arg(binary);
            shell
        }
        #[cfg(target_os = "linux")]
        None if hosts.is_some() => super::hosts::before(hosts.unwrap_or_default().as_ref(), binary),
        None => Command::new(binary),
    };
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("WRS_") {
            command.env_remove(name);
        }
    }
    command.env("WRS_SHARDS", runtime.shards.to_string());
    for setting in settings {
        match setting.split_once('=') {
            Some((name, value)) if name.starts_with("WRS_") => drop(command.env(name, value)),
            _ if setting.starts_with("sh:") || setting.starts_with("hosts:") => {}
            _ => drop(command.arg(setting)),
        }
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs the program until it exits. Returns its exit code, standard output and standard error.
pub fn exit_of(runtime: Runtime, settings: &[&str]) -> (Option<i32>, String, String) {
    let output = process::output(&mut command(runtime, settings)).unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// Runs the program with its output going to a full pipe that is never read. Returns its exit code.
pub fn exit_unread(runtime: Runtime, settings: &[&str]) -> Option<i32> {
    let (_reader, mut writer) = std::io::pipe().unwrap();
    let mut command = command(runtime, settings);
    command.stdout(writer.try_clone().unwrap()).stderr(writer.try_clone().unwrap());
    // This thread keeps the pipe full, and ends when the reader is dropped.
    std::thread::spawn(move || while writer.write_all(&[b'x'; 1 << 10]).is_ok() {});
    process::finish(&mut process::spawn(&mut command).unwrap()).status.code()
}

impl Server {
    /// Starts a server. If it does not start listening, the error contains its output.
    pub fn try_start(runtime: Runtime, settings: &[&str]) -> Result<Server, String> {
        Server::start_on(runtime, settings, 0, 0)
    }

    /// Waits for this server to exit, and starts it again on the same ports. If it does not start listening, the error
    /// contains its output.
    pub fn start_again(mut self, settings: &[&str]) -> Result<Server, String> {
        self.wait();
        Server::start_on(self.runtime, settings, self.port, self.node_port)
    }

    /// Like [`Server::try_start`], on these ports.
    pub fn start_on(runtime: Runtime, settings: &[&str], port: u16, node_port: u16) -> Result<Server, String> {
        let mut command = command(runtime, settings);
        command.args(["--port-api", &port.to_string(), "--port-node", &node_port.to_string()]);
        let mut child =
            process::spawn(&mut command).map_err(|error| format!("{:?}: {error}", command.get_program()))?;
        let (out, err) = (Lines::default(), Lines::default());
        out.follow(child.stdout.take().unwrap());
        err.follow(child.stderr.take().unwrap());
        let mut server = Server { port: 0, node_port: 0, runtime, child, out, err, tls: None };
        let node_port_in = if runtime.kind.is_example() { |_: &str| Some(0) } else { node_port_in };
        let ports = [port_in, node_port_in].map(|find| server.out.wait_for(|line| find(line)));
        let [Some(port), Some(node_port)] = ports else {
            let status = server.child.try_wait().unwrap();
            return Err(format!("{status:?} {:?} {:?}", server.out.all(), server.err.all()));
        };
        server.port = port;
        server.node_port = node_port;
        Ok(server)
    }

    /// Makes further connections use TLS, and trust `certificate`.
    #[must_use]
    pub fn trusting(mut self, certificate: &super::Certificate) -> Server {
        self.tls = Some(certificate.client());
        self
    }

    /// Opens a connection.
    pub fn stream(&self) -> Stream {
        match &self.tls {
            None => Stream::plain(self.port),
            Some(config) => Stream::encrypted(self.port, config.clone()).unwrap(),
        }
    }

    /// Opens an HTTP connection.
    pub fn http(&self) -> Http {
        Http::new(self.stream())
    }

    /// Sends raw bytes on a new connection, and reads the response.
    #[track_caller]
    pub fn raw(&self, bytes: impl AsRef<[u8]>) -> Response {
        let mut http = self.http();
        http.write(bytes);
        http.read()
    }

    /// Sends a request on a new connection, and reads the response.
    #[track_caller]
    pub fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let mut http = self.http();
        http.send(method, path, headers, body);
        http.read_to(method)
    }

    /// Sends a GET request.
    pub fn get(&self, path: &str) -> Response {
        self.send("GET", path, &[], "")
    }

    /// Sends a DELETE request.
    pub fn delete(&self, path: &str) -> Response {
        self.send("DELETE", path, &[], "")
    }

    /// Sends a POST request with a JSON body.
    pub fn post(&self, path: &str, body: &str) -> Response {
        self.send("POST", path, &[("Content-Type", "application/json")], body)
    }

    /// Creates a channel from a JSON body.
    #[track_caller]
    pub fn create(&self, body: &str) -> Channel {
        channel_of(&self.post("/channels", body))
    }

    /// Creates a channel with the given pattern and default settings.
    #[track_caller]
    pub fn channel(&self, pattern: &str) -> Channel {
        self.create(&format!(r#"{{"pattern":"{pattern}"}}"#))
    }

    /// Connects to a channel by WebSocket.
    #[track_caller]
    pub fn join(&self, channel: &Channel) -> Ws {
        self.join_as(channel, "")
    }

    /// Like `join`, and appends `more` to the query, as in `&echo=false`.
    #[track_caller]
    pub fn join_as(&self, channel: &Channel, more: &str) -> Ws {
        self.connect(&channel.path(more), &[])
    }

    /// Publishes one message by HTTP.
    #[track_caller]
    pub fn publish(&self, channel: &Channel, text: &str) -> Response {
        self.send("POST", &channel.below("messages", ""), &[], text)
    }

    /// Subscribes to a channel by Server-Sent Events.
    #[track_caller]
    pub fn events(&self, channel: &Channel, more: &str, headers: &[(&str, &str)]) -> Events {
        let mut http = self.http();
        http.send("GET", &channel.below("events", more), headers, "");
        Events::open(http)
    }

    /// Subscribes to a channel as a stream of newline-delimited JSON.
    #[track_caller]
    pub fn objects(&self, channel: &Channel, more: &str, headers: &[(&str, &str)]) -> Objects {
        let mut http = self.http();
        http.send("GET", &channel.below("stream", more), headers, "");
        Objects::open(http)
    }

    /// Opens a WebSocket.
    #[track_caller]
    pub fn connect(&self, path: &str, headers: &[(&str, &str)]) -> Ws {
        Ws::connect(self.stream(), self.port, path, headers)
    }

    /// Sends a WebSocket handshake, and returns the response whatever its status.
    #[track_caller]
    pub fn ask(&self, path: &str, headers: &[(&str, &str)]) -> Response {
        self.raw(upgrade_request(path, headers))
    }

    /// Returns the `data` of `GET /channels/{id}`, or `None` if the channel does not exist.
    #[track_caller]
    pub fn channel_data(&self, channel: &Channel) -> Option<Value> {
        let response = self.get(&channel.resource());
        match response.status {
            200 => Some(response.json()["data"].clone()),
            404 => None,
            status => panic!("{status}: {}", response.text()),
        }
    }

    /// The current number of clients of a channel.
    #[track_caller]
    pub fn clients(&self, channel: &Channel) -> u64 {
        self.channel_data(channel).expect("the channel exists")["clients"].as_u64().unwrap()
    }

    /// The value of a series in `GET /metrics`.
    #[track_caller]
    pub fn metric(&self, series: &str) -> u64 {
        let text = self.get("/metrics").text();
        let figure = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok());
        figure.unwrap_or_else(|| panic!("no {series} in {text}"))
    }

    /// Waits for a log line that contains `text`, and returns the first one.
    #[track_caller]
    pub fn logged(&self, text: &str) -> String {
        let found = self.out.wait_for(|line| line.contains(text).then(|| line.clone()));
        found.unwrap_or_else(|| panic!("no {text:?} in {:?}", self.out.all()))
    }

    /// The log as far as it has been read, which can lag behind the server's responses. To expect a line, use [`Server::logged`].
    pub fn log(&self) -> Vec<String> {
        self.out.all()
    }

    /// Stops reading the log if `left` is true, so that the server's pipe fills up. Otherwise resumes reading.
    pub fn leave_log(&self, left: bool) {
        self.out.leave(left);
    }

    /// The lines of standard error so far.
    pub fn stderr_lines(&self) -> Vec<String> {
        self.err.all()
    }

    /// Simulates a full disk by limiting the process's file size. Start the server with `sh:trap '' XFSZ`, or the
    /// signal kills it.
    #[cfg(target_os = "linux")]
    pub fn fill_disk(&self) {
        use rustix::process::{Pid, Resource, Rlimit, prlimit};
        let pid = Pid::from_raw(self.pid() as i32);
        prlimit(pid, Resource::Fsize, Rlimit { current: Some(1), maximum: None }).unwrap();
    }

    /// Lifts the limit that `fill_disk` has set.
    #[cfg(target_os = "linux")]
    pub fn empty_disk(&self) {
        use rustix::process::{Pid, Resource, Rlimit, prlimit};
        let pid = Pid::from_raw(self.pid() as i32);
        prlimit(pid, Resource::Fsize, Rlimit { current: None, maximum: None }).unwrap();
    }

    /// The resident memory of the process, in bytes.
    #[cfg(target_os = "linux")]
    pub fn resident(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap();
        let figure = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB"));
        figure.unwrap().parse::<u64>().unwrap() << 10
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until the process ends by itself. Afterwards [`Server::log`] and [`Server::stderr_lines`] are complete.
    pub fn wait(&mut self) -> ExitStatus {
        let status = super::until("the server ends", || self.child.try_wait().unwrap());
        self.out.wait_for_end();
        self.err.wait_for_end();
        status
    }

    /// Whether the process is still running.
    pub fn runs(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Sends a signal by its name, such as `TERM`.
    #[cfg(unix)]
    pub fn signal(&self, name: &str) {
        use rustix::process::{Pid, Signal, kill_process};
        let signal = match name {
            "TERM" => Signal::TERM,
            "INT" => Signal::INT,
            "HUP" => Signal::HUP,
            "KILL" => Signal::KILL,
            "STOP" => Signal::STOP,
            "CONT" => Signal::CONT,
            _ => panic!("unsupported signal {name}"),
        };
        kill_process(Pid::from_raw(self.pid() as i32).unwrap(), signal).unwrap();
    }
}

/// Parses the port from the log line `… listening on http://127.0.0.1:8080`, or from its JSON form.
fn port_in(line: &str) -> Option<u16> {
    let address = match serde_json::from_str::<Value>(line) {
        Ok(event) => event["address"].as_str()?.to_owned(),
        Err(_) => line.split("listening on http").nth(1)?.to_owned(),
    };
    address.rsplit(':').next()?.parse().ok()
}

/// Parses the port from the log line `… other nodes join at 127.0.0.1:4000; …`, or from its JSON form. It is 0 without a cluster port.
fn node_port_in(line: &str) -> Option<u16> {
    let address = match serde_json::from_str::<Value>(line) {
        Ok(event) if event["event"] == "listening" => event["cluster"].as_str().unwrap_or("0").to_owned(),
        Ok(_) => return None,
        Err(_) if line.contains("other nodes cannot join") => return Some(0),
        Err(_) => line.split("other nodes join at ").nth(1)?.split(';').next()?.to_owned(),
    };
    address.rsplit(':').next()?.parse().ok()
}

/// Extracts the new channel from a 201 response.
#[track_caller]
fn channel_of(response: &Response) -> Channel {
    assert_eq!(response.status, 201, "{}", response.text());
    let body = response.json();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    Channel { id: text(&body["data"]["id"]), token: text(&body["token"]) }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.out.leave(false);
        self.err.wait_for_end();
        let stderr = self.err.all().join("\n");
        if !std::thread::panicking() {
            assert!(!stderr.contains("panicked"), "the server panicked: {stderr}");
            self.out.wait_for_end();
            let dropped = self.out.all().into_iter().find(|line| crate::dropped::is_reported_by(line));
            assert_eq!(dropped, None, "the server has dropped a message");
        } else if !stderr.is_empty() {
            eprintln!("the server's output: {stderr}");
        }
    }
}

impl Runtime {
    /// Starts a server on free ports. Each setting is an argument such as `--ssl`, or a variable such as
    /// `WRS_AUTH=true`.
    ///
    /// A setting with the prefix `sh:` is a shell command to run first, and one with `hosts:` is the path of a hosts
    /// file.
    pub fn start(&self, settings: &[&str]) -> Server {
        Server::try_start(*self, settings).unwrap_or_else(|why| panic!("{self:?} {settings:?}: {why}"))
    }
}
