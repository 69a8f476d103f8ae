"""The examples of the pages under docs/, run as they stand: only addresses, ports, files, ids and tokens are put in."""

import contextlib
import json
import os
import pathlib
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time

import pytest
import requests
import trustme
from gateways import API_TOKEN, BEARER, SECRET, user_token
from processes import eventually, installed, reserve_port, unshared
from tls_client import sync_client_context
from websockets.sync.client import connect

HERE = pathlib.Path(__file__).resolve().parent
DOCS = HERE.parents[1] / "docs"
PROXY_FILES = "../deploy/proxies.md"
PATTERNS = "../examples/patterns/README.md"
SOON = 60
# Where Debian's package golang-github-gorilla-websocket-dev puts its source.
GO_SOURCES = pathlib.Path("/usr/share/gocode")
GO = {"GO111MODULE": "off", "GOPATH": str(GO_SOURCES)}

# How the example in each language is built and run, and what has to be on the machine for it.
CLIENTS = {
    "python": ("client.py", None, [sys.executable, "client.py"], True),
    "mjs": ("client.mjs", None, ["node", "client.mjs"], True),
    "go": (
        "client.go",
        ["go", "build", "client.go"],
        ["./client"],
        shutil.which("go") and (GO_SOURCES / "src/github.com/gorilla/websocket").is_dir(),
    ),
    "csharp": (
        "client.cs",
        ["mcs", "-main:MonoEntry", "-out:client.exe", "client.cs", HERE / "mono_entry.cs"],
        ["mono", "client.exe"],
        shutil.which("mcs") and shutil.which("mono"),
    ),
}


def examples(page, language, heading=None):
    """The code blocks of a page, or of one of its main sections, in one language and in order."""
    text = (DOCS / page).read_text(encoding="utf-8")
    if heading:
        [text] = [section for section in text.split("\n## ") if section.startswith(f"{heading}\n")]
    return re.findall(rf"^```{re.escape(language)}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def create(http, **options):
    """A channel: its id and its token."""
    answer = requests.post(f"{http}/channels", json={"pattern": "pub-sub"}, timeout=SOON, **options)
    assert answer.status_code == 201, answer.text
    return answer.json()["data"]["id"], answer.json()["token"]


@pytest.fixture
def run(tmp_path):
    """Starts programs in the background, in a folder of the test's own; they end with the test."""
    running = []

    def run(*command, **options):
        process = subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.DEVNULL, start_new_session=True, **options)
        running.append(process)
        return process

    yield run
    for process in running:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@pytest.mark.parametrize("pattern", ["pub-sub", "push-pull", "work-queue", "req-repl", "fan-in-out", "echo"])
def test_a_pattern_runs_on_a_server_without_a_configuration(binary, start, run, tmp_path, pattern):
    text = (DOCS / PATTERNS).read_text(encoding="utf-8").split("## Try a pattern")[1]
    assert examples(PATTERNS, "sh", "Try a pattern") == ["wrs --data-dir patterns-data\n"]
    server = start(**({"WRS_DATA_DIR": str(tmp_path / "data")} if pattern == "work-queue" else {}))
    eventually(lambda: requests.get(f"{server.http}/readyz", timeout=SOON).ok, lambda: "the server is not ready")
    (tmp_path / "wrs").symlink_to(os.path.abspath(binary))
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "WRS_API_PORT": str(server.port)}

    def shell(command):
        return run("bash", "--norc", "-c", command, env=environment, stdout=subprocess.PIPE)

    assert shell(re.search(r"`(wrs create .*?)`", text)[1].replace("PATTERN", pattern)).wait(SOON) == 0
    row = next(line for line in text.splitlines() if line.startswith("|") and f"`{pattern}`" in line)
    *receivers, sender = re.findall(r"`(wrs .*?)`", row)
    receivers = [shell(command) for command in receivers]
    channel, token = (tmp_path / "channel").read_text().split()
    url = f"{server.http}/channels/{channel}?token={token}"
    # A queue keeps the task until its worker has started.
    if pattern != "work-queue":
        eventually(lambda: requests.get(url, timeout=SOON).json()["data"]["clients"] == len(receivers), lambda: "no receiver")
    sent = shell(sender)
    assert sent.wait(SOON) == 0
    output = (receivers[0] if sender.startswith("wrs pub") else sent).stdout
    assert select.select([output], [], [], SOON)[0] and b"hello" in output.read1()


def prepare(folder, language, port, token):
    """Builds the example in a folder, and returns its command."""
    file, build, command, is_at_hand = CLIENTS[language]
    if not is_at_hand:
        pytest.skip(f"nothing here runs {language}")
    if language == "mjs":
        if not (HERE / "node_modules" / "ws").is_dir():
            subprocess.run(["npm", "ci", "--silent", "--no-audit", "--no-fund"], cwd=HERE, check=True)
        (folder / "node_modules").symlink_to(HERE / "node_modules")
    example = (DOCS.parent / "examples/clients" / file).read_text(encoding="utf-8")
    example = example.replace("127.0.0.1:8080", f"127.0.0.1:{port}").replace("TOKEN", token)
    (folder / file).write_text(example, encoding="utf-8")
    if build:
        subprocess.run(build, cwd=folder, env=os.environ | GO, check=True)
    return command


class Line:
    """A way to a server that can be cut, as when a node dies."""

    def __init__(self, port):
        self.target, self.ends = port, []
        self.is_up = threading.Event()
        self.is_up.set()
        self.door = socket.create_server(("127.0.0.1", 0))
        self.port = self.door.getsockname()[1]
        threading.Thread(target=self.admit, daemon=True).start()

    def admit(self):
        while True:
            client = self.door.accept()[0]
            self.is_up.wait()
            pair = [client, socket.create_connection(("127.0.0.1", self.target))]
            self.ends += pair
            for one, other in (pair, pair[::-1]):
                threading.Thread(target=self.carry, args=(one, other), daemon=True).start()

    @staticmethod
    def carry(one, other):
        with contextlib.suppress(OSError):
            while data := one.recv(65536):
                other.sendall(data)
            other.shutdown(socket.SHUT_WR)

    def cut(self):
        """Ends all connections. New ones wait until `is_up` is set."""
        self.is_up.clear()
        for end in self.ends:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


@pytest.mark.parametrize(("language", "end"), [*((language, "revoked") for language in CLIENTS), ("python", "deleted"), ("mjs", "deleted")])
def test_a_client_resumes_from_its_cursor_until_it_is_closed_for_good(start, run, tmp_path, language, end):
    namespaces = json.dumps({"room": {"pattern": "pub-sub", "history": True}})
    server = start(WRS_AUTH="true", WRS_AUTH_RESOURCES="manage", WRS_AUTH_TOKEN=API_TOKEN, WRS_JWT_SECRET=SECRET, WRS_NAMESPACES=namespaces)

    def call(method, path, body=None):
        requests.request(method, server.http + path, data=body, headers=BEARER, timeout=SOON).raise_for_status()

    line = Line(server.port)
    command = prepare(tmp_path, language, line.port, user_token())
    client = run(*command, stdout=subprocess.PIPE, text=True)
    assert client.stdout.readline() == "hello\n"
    line.cut()
    # Longer than the read buffer of any example.
    missed = "while away " * 1000
    call("POST", "/channels/room:lobby/messages", missed)
    line.is_up.set()
    assert [client.stdout.readline(), client.stdout.readline()] == [f"{missed}\n", "hello\n"]
    if end == "revoked":
        call("POST", "/revocations", '{"user":"ada"}')
    else:
        call("DELETE", "/channels/room:lobby")
    assert (client.wait(SOON), client.stdout.read()) == (0, "")
    if end == "revoked" and language != "csharp":
        assert "401" in run(*command, stderr=subprocess.PIPE, text=True).communicate(timeout=SOON)[1], "a refused handshake ends the client too"


class Site:
    """Certificates for relay.example and example.com in a folder, and a port for a proxy to listen on."""

    def __init__(self, stack, folder):
        self.folder = folder
        self.port = int(reserve_port(stack))
        authority = trustme.CA()
        issued = authority.issue_cert("relay.example", "example.com", "localhost")
        issued.private_key_pem.write_to_path(folder / "relay.key")
        for pem in issued.cert_chain_pems:
            pem.write_to_path(folder / "chain.pem", append=True)
        issued.private_key_and_cert_chain_pem.write_to_path(folder / "relay.pem")
        authority.cert_pem.write_to_path(folder / "ca.pem")
        self.ca = str(folder / "ca.pem")


@pytest.fixture
def site(stack, tmp_path):
    return Site(stack, tmp_path)


def nginx(site, server, below, grpc=False):
    """The page's file as it is; below a path, the location that it shows stands in place of its own."""
    [whole] = examples("proxies.md", "nginx")
    location, for_grpc = examples(PROXY_FILES, "nginx")
    if grpc:
        whole = whole.replace("    listen 443 ssl;\n", for_grpc)
    if below:
        head, _, _ = whole.partition("    location / {")
        whole = f"{head}{location}}}\n"
    whole = whole.replace("listen 443", f"listen 127.0.0.1:{site.port}").replace("8080", str(server.port))
    whole = whole.replace("/etc/ssl/relay.pem", f"{site.folder}/chain.pem").replace("/etc/ssl", str(site.folder))
    return nginx_command(site, whole)


def nginx_command(site, whole):
    """The command that runs nginx with this file in its conf.d."""
    whole = whole.replace("/var/log/nginx", str(site.folder))
    # Another user could not write a large body to the folder.
    user = "user root; " if os.geteuid() == 0 else ""
    (site.folder / "nginx.conf").write_text(
        f"{user}daemon off; pid {site.folder}/pid; error_log stderr; events {{}}\n"
        f"http {{ access_log {site.folder}/access.log; client_body_temp_path {site.folder}/body; proxy_temp_path {site.folder}/proxy;\n"
        f"fastcgi_temp_path {site.folder}/f; uwsgi_temp_path {site.folder}/u; scgi_temp_path {site.folder}/s;\n{whole}}}\n"
    )
    return ["nginx", "-e", "stderr", "-p", str(site.folder), "-c", f"{site.folder}/nginx.conf"]


def line_per_node(text, servers):
    """Repeats each line with the page's address for every server, as the page says for a cluster."""

    def repeat(line):
        return "".join(line[0].replace("8080", str(server.port)).replace("server one", f"server node-{server.port}") for server in servers)

    return re.sub(r"^.*:8080\n", repeat, text, flags=re.MULTILINE)


def caddy(site, server, below, grpc=False, others=()):
    options, *files, for_grpc = examples(PROXY_FILES, "caddy")
    whole = files[below].replace("    reverse_proxy", f"{for_grpc}    reverse_proxy") if grpc else files[below]
    # A certificate of its own, since nobody on the internet vouches for this machine.
    certificate = f"tls {site.folder}/chain.pem {site.folder}/relay.key"
    whole = re.sub(r"^(\S+) \{$", rf"https://\1:{site.port} {{\n    {certificate}", whole, count=1, flags=re.MULTILINE)
    options = options.replace("{\n", "{\n    admin off\n    auto_https disable_redirects\n    skip_install_trust\n", 1)
    whole = re.sub(r"(\S+):8080", lambda address: " ".join(f"{address[1]}:{node.port}" for node in (server, *others)), whole)
    (site.folder / "Caddyfile").write_text(options + whole)
    return ["caddy", "run", "--config", f"{site.folder}/Caddyfile", "--adapter", "caddyfile"]


def haproxy(site, server, below, grpc=False, others=()):
    whole, path, for_grpc = examples(PROXY_FILES, "haproxy")
    if grpc:
        front, back = for_grpc.split("\n\n")
        whole = re.sub(r"^    bind .*$", lambda _: front, whole, flags=re.MULTILINE) + back
    if below:
        *front, back = path.splitlines(keepends=True)
        whole = whole.replace("    default_backend nodes\n", "".join(front)).replace("backend nodes\n", f"backend nodes\n{back}")
    whole = whole.replace(":443", f"127.0.0.1:{site.port}").replace("/etc/haproxy", str(site.folder))
    (site.folder / "haproxy.cfg").write_text(line_per_node(whole, (server, *others)))
    return ["haproxy", "-db", "-f", f"{site.folder}/haproxy.cfg"]


def traefik(site, server, below, grpc=False, others=()):
    static, routes, path, grpc_static, grpc_routes = examples(PROXY_FILES, "yaml")
    if below:
        routes = routes[: routes.index("      rule: ")] + path
    # By default, Traefik asks its makers for the latest version.
    offline = "global:\n  checkNewVersion: false\n  sendAnonymousUsage: false\n"
    files = {"traefik.yml": offline + static, "conf.d/relay.yml": routes}
    if grpc:
        files |= {"traefik.yml": offline + static + grpc_static, "conf.d/relay-grpc.yml": grpc_routes}
    (site.folder / "conf.d").mkdir()
    for name, text in files.items():
        text = line_per_node(text, (server, *others)).replace('":443"', f'"127.0.0.1:{site.port}"')
        text = text.replace("/etc/ssl/relay.pem", "/etc/ssl/chain.pem")
        (site.folder / name).write_text(re.sub("/etc/(ssl|traefik)", str(site.folder), text))
    return ["traefik", f"--configFile={site.folder}/traefik.yml"]


PROXIES = [nginx, caddy, haproxy, traefik]


@pytest.mark.parametrize("below", [0, 1])
@pytest.mark.parametrize("proxy", PROXIES)
def test_behind_a_proxy(start, run, site, proxy, below):
    """REST, a WebSocket, and the address of the client, through a real proxy with TLS and the page's configuration."""
    if not shutil.which(proxy.__name__):
        pytest.skip(f"no {proxy.__name__} here")
    server = start(WRS_AUTH="false", WRS_TRUSTED_PROXIES="127.0.0.1", WRS_PUBLIC_SSL="true", WRS_MAX_CREATE_RATE="1")
    home = {"HOME": str(site.folder), "XDG_DATA_HOME": str(site.folder), "XDG_CONFIG_HOME": str(site.folder)}
    run(*proxy(site, server, below), env=os.environ | home)
    name = "example.com" if below and proxy is caddy else "relay.example"
    site_url = f"https://{name}:{site.port}{'/relay' if below else ''}"

    def ask(path, *more):
        """What curl gets: the status, and the body."""
        resolve = ["--resolve", f"{name}:{site.port}:127.0.0.1", "--cacert", site.ca, "--max-time", "5"]
        command = ["curl", "-sS", *resolve, "-w", "\n%{http_code}", *more, f"{site_url}{path}"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=SOON, check=False)
        body, _, status = done.stdout.rpartition("\n")
        return int(status or 0), body

    end = time.monotonic() + SOON
    while ask("/readyz")[0] != 200:
        assert time.monotonic() < end, "the proxy never passed a request on"
        time.sleep(0.1)
    if below:
        assert ask("")[0] in (301, 302), "the pages' relative links need the trailing slash"
        assert ask("", "--location")[0] == 200
    status, body = ask("/channels", "-d", '{"pattern":"pub-sub"}')
    assert status == 201, body
    created = json.loads(body)
    # One client's channels are limited, not those of all that come by way of the proxy.
    assert ask("/channels", "-d", '{"pattern":"echo"}', "-H", "X-Forwarded-For: 192.0.2.7")[0] == 429
    path = f"/channels/{created['data']['id']}/connect"
    context = sync_client_context(site.ca)
    with socket.create_connection(("127.0.0.1", site.port), SOON) as raw:
        url = f"wss://{name}:{site.port}{'/relay' if below else ''}{path}"
        # The response repeats the first subprotocol, which is as long as a large JWT.
        with connect(url, sock=raw, ssl=context, subprotocols=["x" * 8000, f"wrs.token.{created['token']}"]) as client:
            client.send("hello")
            assert client.recv(timeout=SOON) == "hello"
    if proxy is nginx:
        server.stop()
        assert ask("/channels/1/events", "-H", "Accept: text/event-stream") == (200, "retry: 3000\n")
        assert ask("/readyz")[0] == 502


# Mounts private files over those that nginx and the page's commands write to, so `sudo` is not needed.
FURNISH = """
set -e
cp /etc/hosts /etc/ssl/openssl.cnf .
mount --bind hosts /etc/hosts
for folder in /etc/ssl /etc/nginx/conf.d /run /var/lib/nginx /var/log/nginx; do mount -t tmpfs none $folder; done
mv openssl.cnf /etc/ssl
ip link set lo up
sudo() { "$@"; }
mkdir bin && ln -s "$PROGRAM" bin/wrs && PATH=$PWD/bin:$PATH
nginx && mv relay.conf /etc/nginx/conf.d
"""


def test_the_way_to_a_guarded_relay_behind_nginx(binary, run, tmp_path):
    installed("nginx")
    # With the user id 0, nginx would switch to a user that the namespace does not have.
    isolated = unshared("--map-user=1000", "--map-group=1000", "--keep-caps", "--pid", "--kill-child")
    prepare, serve, talk = examples(PROXY_FILES, "sh")
    (tmp_path / "relay.conf").write_text(examples("proxies.md", "nginx")[0])
    refused = "curl -s --cacert /etc/ssl/relay.pem -d pattern=echo https://relay.example/channels"
    [settings] = examples("proxies.md", "toml", "Configure wrs")
    configure = f"wrs init\ncat - wrs.toml >edited <<'END'\n{settings}END\nmv edited wrs.toml\n"
    typed = f"{FURNISH}{prepare}{configure}{serve}until wrs health; do sleep 0.1; done\n{talk}{refused}\nwait\n"
    clean = {name: value for name, value in os.environ.items() if not name.startswith("WRS_")}
    with (tmp_path / "said").open("w") as said:
        run(*isolated, "bash", "-c", typed, env=clean | {"PROGRAM": binary}, stdout=said, stderr=said)
    end = time.monotonic() + SOON
    wanted = ["\nhello, world\n", '"status":401']
    while not all(part in (tmp_path / "said").read_text() for part in wanted):
        assert time.monotonic() < end, (tmp_path / "said").read_text()
        time.sleep(0.1)


def test_alerts_and_dashboard_ask_for_figures_that_there_are(server):
    folder = DOCS.parent / "deploy" / "monitoring"
    asked = "".join((folder / name).read_text(encoding="utf-8") for name in ("alerts.yml", "dashboard.json", "README.md"))
    asked += "".join((DOCS / page).read_text(encoding="utf-8") for page in ("monitoring.md", "spec/monitoring.md"))
    names = set(re.findall(r"\b(?:wrs|process)_[a-z_]+\b", asked))
    told = requests.get(f"{server.http}/metrics", timeout=SOON).text
    assert len(names) > 20 and names <= set(re.findall(r"^# TYPE (\S+)", told, re.MULTILINE)), names
