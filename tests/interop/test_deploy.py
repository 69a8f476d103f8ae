"""What deploy/ and scripts/build-image promise, with the programs that read them: HAProxy, kubectl, buildah, and an ordinary user in
a network of its own."""

import json
import re
import shutil
import socket
import subprocess
import tarfile
import time
import urllib.error
import urllib.request

import pytest
import websockets.sync.client
import yaml
from conftest import ROOT
from licenses import assert_has_licenses
from processes import Broker, Process, eventually, reserve_port, unshared

PATIENCE = 60


def needs(*programs):
    missing = [program for program in programs if not shutil.which(program)]
    return pytest.mark.skipif(bool(missing), reason=f"there is no {', '.join(missing)}")


def compose_haproxy(folder, port, servers):
    """Writes deploy/haproxy.cfg with local addresses, and returns its path."""
    given = (ROOT / "deploy" / "haproxy.cfg").read_text()
    given = given.replace("bind :8080", f"bind 127.0.0.1:{port}").replace(" resolvers compose init-addr none", "")
    # Only Docker has that name server.
    given = re.sub(r"^resolvers .*?\n\n", "", given, flags=re.MULTILINE | re.DOTALL)
    lines = [line for line in given.splitlines() if not line.strip().startswith("server ")]
    lines += [f"    server node-{server.port} 127.0.0.1:{server.port}" for server in servers]
    file = folder / "haproxy.cfg"
    file.write_text("\n".join(lines) + "\n")
    return file


@pytest.fixture
def haproxy(stack, tmp_path):
    """Runs deploy/haproxy.cfg in front of servers here instead of compose.yml's."""
    running = []

    def run(*servers):
        port = int(reserve_port(stack))
        file = compose_haproxy(tmp_path, port, servers)
        checked = subprocess.run(["haproxy", "-c", "-f", str(file)], capture_output=True, text=True, check=False)
        assert checked.returncode == 0, checked.stdout + checked.stderr
        running.append(subprocess.Popen(["haproxy", "-db", "-f", str(file)]))
        end = time.monotonic() + PATIENCE
        while time.monotonic() < end:
            try:
                with socket.create_connection(("127.0.0.1", port), 1):
                    return port
            except OSError:
                time.sleep(0.02)
        raise AssertionError("HAProxy does not serve")

    yield run
    for process in running:
        process.terminate()
        process.wait()


@needs("haproxy")
def test_no_client_of_haproxy_passes_for_another(haproxy, start):
    """An address may have one client. Both here are on the same one, whatever they say of themselves."""
    node = start(WRS_AUTH="false", WRS_TRUSTED_PROXIES="127.0.0.0/8", WRS_MAX_CLIENTS_PER_ADDRESS="1")
    port = haproxy(node)
    created = subprocess.run(
        ["curl", "--silent", "-d", '{"pattern":"echo"}', f"http://127.0.0.1:{port}/channels"], capture_output=True, check=True
    )
    channel = json.loads(created.stdout)
    url = f"ws://127.0.0.1:{port}/channels/{channel['data']['id']}/connect?token={channel['token']}"
    with websockets.sync.client.connect(url, additional_headers={"X-Forwarded-For": "192.0.2.1"}) as first:
        first.send("hello")
        assert first.recv() == "hello"
        with pytest.raises(websockets.exceptions.InvalidStatus) as refused:
            websockets.sync.client.connect(url, additional_headers={"X-Forwarded-For": "192.0.2.2"})
        assert refused.value.response.status_code == 429


def kustomize():
    """A mark for tests that need the kustomize of kubectl 1.24 or later: an older one does not know `patches` with a path."""
    if shutil.which("kubectl"):
        said = subprocess.run(["kubectl", "version", "--client", "--output", "json"], capture_output=True, check=False).stdout
        if b"kustomizeVersion" in said:
            return pytest.mark.skipif(False, reason="it is there")
    return pytest.mark.skip(reason="there is no kubectl that builds these manifests")


def manifests(overlay):
    """The objects of a directory in deploy/kubernetes, by kind and name."""
    built = subprocess.run(["kubectl", "kustomize", ROOT / "deploy/kubernetes" / overlay], capture_output=True, text=True, check=False)
    assert built.returncode == 0, built.stderr
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(built.stdout)}


def shell_block(page, containing):
    blocks = re.findall(r"```sh\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    return next(block for block in blocks if containing in block)


def call(node, path, token=None, body=None):
    """The status and the body of a response."""
    request = urllib.request.Request(node.http + path, body, {"Authorization": f"Bearer {token}"} if token else {})
    try:
        response = urllib.request.urlopen(request, timeout=PATIENCE)
    except urllib.error.HTTPError as refused:
        response = refused
    with response:
        return response.status, response.read()


def create(node, pattern, token=None):
    """The status of a request that creates a channel."""
    return call(node, "/channels", token, f"pattern={pattern}".encode())[0]


def check_recipe(binary, start, settings, mounts, token, pattern="work-queue"):
    """Checks a recipe's variables, and runs one node with them on loopback. `mounts` maps the recipe's paths to local ones."""

    def mounted(value):
        mount = next((path for path in mounts if value.startswith(path)), None)
        assert mount or not value.startswith("/"), f"nothing is mounted at {value}"
        return value.replace(mount, str(mounts[mount]), 1) if mount else value

    settings = {name: mounted(value) for name, value in settings.items()}
    checked = subprocess.run([binary, "check"], env=settings, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stderr
    # The size of this machine's disk is not the recipe's fault.
    assert [line for line in checked.stderr.splitlines() if "but the disk of" not in line] == []
    others = {"WRS_SEEDS", "WRS_CLUSTER_SIZE", "WRS_NODE_ADDRESS", "WRS_DOMAIN", "WRS_PUBLIC_API_PORT", "WRS_LOG_FORMAT"}
    node = start(**{name: value for name, value in settings.items() if name not in others})
    end = time.monotonic() + PATIENCE
    # The node responds with 503 until it has elected itself.
    while (status := create(node, pattern, token)) == 503 and time.monotonic() < end:
        time.sleep(0.05)
    assert (status, create(node, pattern)) == (201, 401)
    with urllib.request.urlopen(f"{node.http}/healthz", timeout=PATIENCE) as probe:
        assert probe.status == 200
    return node


def test_compose_creates_its_secrets_requires_the_api_token_and_stores_data(binary, start, tmp_path):
    compose = yaml.safe_load(re.sub(r"\$\{\w+:-([^}]*)\}", r"\1", (ROOT / "compose.yml").read_text()))
    nodes = [service for name, service in compose["services"].items() if name.startswith("wrs-")]
    assert [node["volumes"] for node in nodes] == [[f"data-{n}:/data", "secrets:/run/secrets:ro"] for n in (1, 2, 3)]
    assert list(compose["volumes"]) == ["data-1", "data-2", "data-3", "secrets"]
    assert all("secrets" in node["depends_on"] for node in nodes)
    assert (ROOT / nodes[0]["build"]["context"] / "Dockerfile").exists() and len({node["image"] for node in nodes}) == 1

    service = compose["services"]["secrets"]
    assert service["volumes"] == ["./deploy:/deploy", "secrets:/secrets"]
    source, volume = tmp_path / "deploy/secrets", tmp_path / "secrets"
    shutil.copytree(ROOT / "deploy", source.parent, ignore=shutil.ignore_patterns("secrets"))
    volume.mkdir()
    command = [re.sub("^/", f"{tmp_path}/", argument) for argument in service["entrypoint"]]
    subprocess.run(command, check=True)
    assert len({path.read_text() for path in source.iterdir()}) == 3 and not source.stat().st_mode & 0o077
    # A later start keeps the secrets, including one that the operator has replaced.
    token = "replaced" * 4
    (source / "api-token").write_text(token)
    secrets = {path.name: path.read_text() for path in source.iterdir()}
    subprocess.run(command, check=True)
    assert {path.name: path.read_text() for path in volume.iterdir() if path.stat().st_mode & 0o004} == secrets

    settings = {name: str(value or "") for name, value in nodes[0]["environment"].items()}
    settings["WRS_NAMESPACES"] = shell_block("deploy/README.md", "WRS_NAMESPACES=").split("'")[1]
    node = check_recipe(binary, start, settings, {"/run/secrets": volume, "/data": tmp_path / "data"}, token)
    signer = {"WRS_JWT_SECRET_FILE": str(volume / "jwt-secret")}
    jwt = subprocess.run([binary, "jwt", "ada"], env=signer, capture_output=True, text=True, check=True).stdout.strip()
    assert call(node, "/channels/room:lobby/messages", jwt, b"hello")[0] == 200

    readme = (ROOT / "README.md").read_text()
    header = re.search(r"`(-H .*)`", readme)[1]
    for sample in (re.search(r"^curl .*", readme, re.MULTILINE)[0] + f" {header}", shell_block("deploy/README.md", "curl -H")):
        local = re.sub(r"http://[\w.]+:8080", node.http, sample)
        created = json.loads(subprocess.run(["bash", "--norc", "-c", local], cwd=tmp_path, capture_output=True, check=True).stdout)
        with websockets.sync.client.connect(f"{node.ws}/channels/{created['data']['id']}/connect?token={created['token']}") as client:
            client.send("hello")
            assert client.recv(PATIENCE) == "hello"


def test_the_systemd_unit_requires_the_api_token_and_stores_data(binary, start, tmp_path):
    etc, credentials = tmp_path / "etc", tmp_path / "credentials"
    command = shell_block("docs/deployment.md", "wrs init").replace("/etc/wrs", str(etc)).split()
    subprocess.run([binary, *command[1:]], capture_output=True, check=True)
    unit = (ROOT / "docs/deployment.md").read_text().split("```ini")[1].split("```")[0]
    credentials.mkdir()
    for name, path in re.findall(r"^LoadCredential=([\w-]+):/etc/wrs/(.+)$", unit, re.MULTILINE):
        shutil.copy(etc / path, credentials / name)
    # The service's user cannot read the originals.
    shutil.rmtree(etc / "secrets")
    settings = dict(re.findall(r"^Environment=(\w+)=(.+)$", unit, re.MULTILINE))
    settings["WRS_CONFIG"] = re.search(r"^ExecStart=\S+ --config (\S+)$", unit, re.MULTILINE)[1]
    state = re.search(r"^StateDirectory=(.+)$", unit, re.MULTILINE)[1]
    mounts = {"/etc/wrs": etc, "%d": credentials, f"%S/{state}": tmp_path / "state"}
    check_recipe(binary, start, settings, mounts, (credentials / "api-token").read_text())
    assert any((tmp_path / "state").iterdir()) and not (etc / "data").exists()


@kustomize()
@pytest.mark.parametrize("overlay, durable", [("", True), ("durable", True), ("base", False)])
def test_kubernetes_manifests_require_the_api_token(binary, start, tmp_path, overlay, durable):
    objects = manifests(overlay)
    kinds = {("Service", "wrs"), ("Service", "wrs-nodes"), ("StatefulSet", "wrs"), ("PodDisruptionBudget", "wrs")}
    assert set(objects) == kinds
    nodes = objects["StatefulSet", "wrs"]["spec"]
    container = nodes["template"]["spec"]["containers"][0]
    settings = {each["name"]: each["value"].replace("$(POD_NAME)", "wrs-0") for each in container["env"] if "value" in each}
    assert re.fullmatch(r"wrs:\d+\.\d+\.\d+", container["image"])
    assert {"WRS_SEEDS", "WRS_CLUSTER_SECRET_FILE"} <= set(settings)
    assert ("WRS_DATA_DIR" in settings, "volumeClaimTemplates" in nodes) == (durable,) * 2
    (secrets,) = nodes["template"]["spec"]["volumes"]
    command = shell_block("deploy/kubernetes/README.md", f"create secret generic {secrets['secret']['secretName']} ")
    (tmp_path / secrets["name"]).mkdir()
    for key in re.findall(r"--from-literal=([\w-]+)=", command):
        (tmp_path / secrets["name"] / key).write_text(key * 8)
    mounts = {each["mountPath"]: tmp_path / each["name"] for each in container["volumeMounts"]}
    check_recipe(binary, start, settings, mounts, "api-token" * 8, "work-queue" if durable else "pub-sub")


@kustomize()
@pytest.mark.parametrize("overlay", ["", "base", "shared"])
def test_kubernetes_pods_limit_their_threads_and_request_their_memory(overlay):
    (pod,) = (each["spec"]["template"] for each in manifests(overlay).values() if "template" in each["spec"])
    (container,) = pod["spec"]["containers"]
    assert "WRS_SHARDS" in {each["name"] for each in container["env"]}
    assert container["resources"]["requests"]["memory"] == container["resources"]["limits"]["memory"]


@kustomize()
def test_the_kubernetes_restore_fills_the_volume_of_the_first_node(binary, start, stack, tmp_path):
    objects, nodes = manifests("restore"), manifests("")["StatefulSet", "wrs"]["spec"]
    (template,) = nodes["volumeClaimTemplates"]
    claim, pod = objects.pop(("PersistentVolumeClaim", f"{template['metadata']['name']}-wrs-0")), objects.pop(("Pod", "wrs-restore"))
    assert not objects, "applying the StatefulSet would start the nodes"
    (container,), (volume,) = pod["spec"]["containers"], pod["spec"]["volumes"]
    assert (claim["spec"], claim["metadata"]["name"]) == (template["spec"], volume["persistentVolumeClaim"]["claimName"])
    assert container["image"] == nodes["template"]["spec"]["containers"][0]["image"]
    assert pod["spec"]["securityContext"] == nodes["template"]["spec"]["securityContext"]
    assert container["stdin"] and container["stdinOnce"]
    selector = nodes["selector"]["matchLabels"].items()
    assert [selector <= each["metadata"]["labels"].items() for each in (claim, pod)] == [True, False]

    token = "api-token" * 8
    common = {"WRS_AUTH_TOKEN": token, "WRS_AUTH": "true", "WRS_NAMESPACES": '{"log":{"pattern":"pub-sub","durable":true}}'}
    old = start(WRS_DATA_DIR=str(tmp_path / "old"), **common)
    eventually(lambda: call(old, "/channels/log:a/messages", token, b"saved")[0] == 200, lambda: "not stored")
    (tmp_path / "new/lost+found").mkdir(parents=True)
    mounts = {each["mountPath"]: str(tmp_path / "new") for each in container["volumeMounts"]}
    settings = {each["name"]: mounts[each["value"]] for each in container["env"]}
    backup = subprocess.check_output([binary, "backup", "-", "--url", old.http], env=common)
    subprocess.run([binary, *container["args"]], env=settings, input=backup, check=True)
    # The first node must become ready while its seeds are absent, because the others start only then.
    new = start(WRS_SEEDS=f"localhost:{reserve_port(stack)}", WRS_CLUSTER_SIZE="3", WRS_CLUSTER_SECRET=token, **settings, **common)
    eventually(lambda: call(new, "/readyz")[0] == 200, lambda: call(new, "/readyz"))
    eventually(lambda: b'"saved"' in call(new, "/channels/log:a/messages?since=all&wait=0", token)[1], lambda: "not restored")


@kustomize()
def test_kubernetes_relays_require_the_api_token_and_share_channels(binary, start, stack):
    objects = manifests("shared")
    assert set(objects) == {(kind, "wrs-shared") for kind in ("Service", "Deployment", "PodDisruptionBudget")}
    service, relays, budget = (objects[kind, "wrs-shared"]["spec"] for kind in ("Service", "Deployment", "PodDisruptionBudget"))
    pod = relays["template"]
    assert service["selector"] == relays["selector"]["matchLabels"] == budget["selector"]["matchLabels"] == pod["metadata"]["labels"]
    assert "volumes" not in pod["spec"]
    assert service["sessionAffinity"] == "ClientIP"
    (container,) = pod["spec"]["containers"]
    assert container["image"] == manifests("base")["StatefulSet", "wrs"]["spec"]["template"]["spec"]["containers"][0]["image"]

    keys = re.findall(r"--from-literal=([\w-]+)=", shell_block("deploy/kubernetes/README.md", "create secret generic wrs-shared "))
    engine = Broker(stack, "redis", "--maxmemory", "256mb")
    values = {"api-token": "api-token" * 8, "jwt-secret": "jwt-secret" * 8, "engine": engine.url}
    secrets = [({"secretKeyRef": {"name": "wrs-shared", "key": key}}, values[key]) for key in keys]
    settings = {each["name"]: each["value"] for each in container["env"] if "value" in each}
    settings |= {each["name"]: value for each in container["env"] for source, value in secrets if each.get("valueFrom") == source}
    assert len(settings) == len(container["env"])
    assert not {"WRS_SEEDS", "WRS_DOMAIN", "WRS_DATA_DIR"} & set(settings)
    ports = {each["name"]: str(each["containerPort"]) for each in container["ports"]}
    probe = container["readinessProbe"]["httpGet"]
    assert ports[probe["port"]] == ports[service["ports"][0]["targetPort"]] == settings["WRS_API_PORT"]

    first, second = (check_recipe(binary, start, settings, {}, values["api-token"], "pub-sub") for _ in "ab")
    eventually(lambda: call(first, probe["path"])[0] == call(second, probe["path"])[0] == 200, lambda: "not ready")
    assert call(first, "/channels/room:1/messages", body=b"refused")[0] == 401
    assert call(first, "/channels/room:1/messages", values["api-token"], b"hello")[0] == 200
    _, page = call(second, "/channels/room:1/messages?since=all&wait=0", values["api-token"])
    assert [message["data"] for message in json.loads(page)["data"]] == ["hello"]


@needs("buildah", "setcap", "cc")
def test_the_image_asks_for_liveness_and_may_use_port_80(tmp_path):
    """With a small program in the place of the server, which takes minutes to build as this image wants it."""
    source, program, image = tmp_path / "wrs.c", tmp_path / "wrs", tmp_path / "image.tar"
    source.write_text('#include <stdio.h>\nint main(void) { return puts("wrs 1.2.3") < 0; }\n')
    subprocess.run(["cc", "-static", "-o", program, source], check=True)
    command = [ROOT / "scripts" / "build-image", "--binary", program, "--output", image]
    built = subprocess.run(command, capture_output=True, text=True, check=False)
    assert built.returncode == 0, built.stderr
    with tarfile.open(image) as archive:
        (manifest,) = json.load(archive.extractfile("manifest.json"))
        config = json.load(archive.extractfile(manifest["Config"]))["config"]
        (layer,) = manifest["Layers"]
        with tarfile.open(fileobj=archive.extractfile(layer)) as files:
            capability = files.getmember("wrs").pax_headers["SCHILY.xattr.security.capability"]
            assert ([name for name in files.getnames() if "/" not in name], files.getmember("data").uid) == (["data", "licenses", "wrs"], 65532)
            files.extractall(tmp_path, [member for member in files if member.name.startswith("licenses/")])
    assert_has_licenses(tmp_path / "licenses")
    assert manifest["RepoTags"] == ["docker.io/library/wrs:1.2.3"]
    # Swarm kills what is unhealthy, and a node that has lost its majority heals by itself.
    assert config["Healthcheck"]["Test"] == ["CMD", "/wrs", "health", "--live"]
    assert (config["Entrypoint"], config["Labels"]["org.opencontainers.image.version"]) == (["/wrs"], "1.2.3")
    assert {"WRS_BIND=::", "WRS_API_PORT=80"} <= set(config["Env"])
    assert (config["User"], "80/tcp" in config["ExposedPorts"]) == ("65532:65532", True)
    # Revision 2 and not in force; the tenth of the permitted ones: CAP_NET_BIND_SERVICE.
    assert capability.encode()[:8] == bytes([0, 0, 0, 2, 0, 4, 0, 0])


@needs("setpriv", "setcap")
@pytest.mark.parametrize(
    ("bounds", "port", "expected"),
    [("-all,+net_bind_service", 80, "listening on"), ("-all", 80, "choose a higher port"), ("-all", 8080, "listening on")],
)
def test_an_ordinary_user_listens_on_port_80(binary, stack, tmp_path, bounds, port, expected):
    """As in scripts/build-image's image under Podman, where port 80 asks for a capability; and where there is none to be had."""
    # The temporary directory may be mounted with `nosuid`, which disables file capabilities. With `noroot`, the kernel treats the
    # namespace's only user id, 0, like any other.
    script = f"""
        mount -t tmpfs none "$1"
        cp "$0" "$1/wrs"
        setcap cap_net_bind_service=+p "$1/wrs"
        exec setpriv --securebits +noroot --inh-caps -all --bounding-set {bounds} "$1/wrs"
    """
    command = [*unshared("--map-root-user"), "sh", "-ec", script, binary, tmp_path]
    Process(stack, command, {"WRS_API_PORT": str(port), "WRS_BIND": "0.0.0.0", "WRS_AUTH_TOKEN": "token"}).logged(expected)


@needs("promtool")
def test_the_alerts_for_queues_and_schedules_fire_only_when_they_should():
    subprocess.run(["promtool", "test", "rules", ROOT / "tests" / "interop" / "alerts.test.yml"], check=True, timeout=3 * PATIENCE)


@needs("promtool")
def test_the_queries_of_the_dashboard_are_valid(tmp_path):
    panels = json.loads((ROOT / "deploy" / "monitoring" / "dashboard.json").read_text())["panels"]
    queries = [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel["targets"]]
    rules = [{"record": f"query_{index}", "expr": query} for index, query in enumerate(queries)]
    (tmp_path / "rules.yml").write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]}))
    subprocess.run(["promtool", "check", "rules", tmp_path / "rules.yml"], check=True, timeout=3 * PATIENCE)
