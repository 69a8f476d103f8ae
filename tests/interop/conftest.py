"""Servers for the tests here: each test gets its own, on a port of the system's choice, and it is killed when the test ends."""

import contextlib
import os
import pathlib
import re
import subprocess

import gateways
import pytest
import trustme

ROOT = pathlib.Path(__file__).resolve().parents[2]
# Debian installs some servers in sbin, which is only in root's PATH.
os.environ["PATH"] += os.pathsep + "/usr/sbin" + os.pathsep + "/sbin"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """With WRS_REQUIRE_ALL, as in CI, a test whose prerequisite is missing fails instead of being skipped."""
    report = yield
    if report.skipped and os.environ.get("WRS_REQUIRE_ALL") and not item.get_closest_marker("optional"):
        report.outcome, report.longrepr = "failed", f"WRS_REQUIRE_ALL is set. {report.longrepr[2]}"
    return report


def pytest_collection_modifyitems(config, items):
    """Deselects the tests with these markers unless their variable is set."""
    for marker, variable in ("nightly", "WRS_TEST_NIGHTLY"), ("orms", "WRS_TEST_ORMS"):
        if not os.environ.get(variable):
            marked = [item for item in items if item.get_closest_marker(marker)]
            config.hook.pytest_deselected(items=marked)
            items[:] = [item for item in items if item not in marked]


@pytest.fixture(scope="session")
def binary():
    """The program: the one that WRS_BIN names, or the workspace's own, built now."""
    if path := os.environ.get("WRS_BIN"):
        return path
    subprocess.run(["cargo", "build", "--quiet", "--package", "wrs"], cwd=ROOT, check=True)
    target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    return str(target / "debug" / "wrs")


@pytest.fixture(scope="module", params=["smol", pytest.param("glommio", marks=pytest.mark.nightly)])
def each_binary(request, binary):
    """Both servers at night, and otherwise only smol."""
    path = binary if request.param == "smol" else os.environ.get("WRS_BIN_GLOMMIO")
    return path or pytest.skip("WRS_BIN_GLOMMIO is not set")


@pytest.fixture
def stack():
    """Ends what a test has started."""
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture(scope="module")
def node(each_binary):
    """A server with every gateway, which the tests of a module share."""
    with contextlib.ExitStack() as stack:
        node = gateways.Node(stack, each_binary)
        yield node
        assert "panicked" not in "".join(node.lines)


@pytest.fixture
def tls_settings(tmp_path):
    """The settings for TLS. `tmp_path / "ca.pem"` is the certificate that vouches for it."""
    authority = trustme.CA()
    issued = authority.issue_cert("localhost", "127.0.0.1")
    key, chain = tmp_path / "key.pem", tmp_path / "cert.pem"
    issued.private_key_pem.write_to_path(key)
    for blob in issued.cert_chain_pems:
        blob.write_to_path(chain, append=True)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    return {"WRS_SSL": "true", "WRS_SSL_CERT_PATH": str(chain), "WRS_SSL_KEY_PATH": str(key)}


class Server:
    """One running server and where it listens."""

    def __init__(self, binary, **settings):
        clean = {name: value for name, value in os.environ.items() if not name.startswith("WRS_")}
        self.process = subprocess.Popen(
            [binary, "--port-api", "0", "--port-node", "0"],
            env=clean | settings,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.ca = None
        for line in self.process.stdout:
            if found := re.search(r"listening on (https?)://127\.0\.0\.1:(\d+)", line):
                self.scheme, self.port = found[1], int(found[2])
            if found := re.search(r"other nodes join at 127\.0\.0\.1:(\d+)", line):
                self.node_port = int(found[1])
            if "stop with Ctrl-C" in line:
                break
        else:
            raise AssertionError(f"the server ended with {self.process.wait()}")
        host = "localhost" if self.scheme == "https" else "127.0.0.1"
        self.http = f"{self.scheme}://{host}:{self.port}"
        self.ws = self.http.replace("http", "ws", 1)

    def stop(self):
        self.process.kill()
        self.process.wait()
        self.process.stdout.close()


@pytest.fixture
def start(binary):
    """Starts servers; settings are environment variables."""
    servers = []

    def start(**settings):
        servers.append(Server(binary, **settings))
        return servers[-1]

    yield start
    for server in servers:
        server.stop()


@pytest.fixture
def server(start):
    """A server as it is without any configuration."""
    return start()


@pytest.fixture
def tls_server(start, tls_settings, tmp_path):
    """A server with TLS; `ca` is the file with the certificate that vouches for it."""
    server = start(**tls_settings)
    server.ca = str(tmp_path / "ca.pem")
    return server
