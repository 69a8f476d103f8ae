"""Validates deploy/kubernetes against a real API server, which it starts on loopback. No controller or container runs.

The server is large, so pytest collects this file only by name: `.ci/run tools manifests`.
"""

import functools
import json
import pathlib
import secrets
import subprocess
from contextlib import ExitStack

import pytest
import trustme
from processes import (
    PATIENCE,
    ROOT,
    Process,
    eventually,
    installed,
    released,
    reserve_port,
)

MANIFESTS = pathlib.Path("deploy/kubernetes")
OVERLAYS = sorted(str(path.parent.relative_to(ROOT)) for path in (ROOT / MANIFESTS).rglob("kustomization.yaml"))


class Refused(Exception):
    """kubectl has failed or printed a warning."""


def build(folder):
    return subprocess.check_output([installed("kubectl"), "kustomize", folder], text=True, timeout=PATIENCE)


def start_etcd(stack, folder):
    clients, peers = (f"http://127.0.0.1:{reserve_port(stack)}" for _ in range(2))
    options = [f"--listen-client-urls={clients}", f"--advertise-client-urls={clients}", f"--listen-peer-urls={peers}"]
    options += [f"--initial-advertise-peer-urls={peers}", f"--initial-cluster=default={peers}"]
    etcd = Process(stack, [installed("etcd"), f"--data-dir={folder}/etcd", "--unsafe-no-fsync", *options])
    etcd.logged("ready to serve client requests")
    return clients


class ApiServer:
    def __init__(self, stack, folder):
        port, token = reserve_port(stack), secrets.token_hex()
        authority = trustme.CA()
        authority.cert_pem.write_to_path(folder / "ca.pem")
        authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(folder / "server.pem")
        (folder / "tokens").write_text(f"{token},admin,1,system:masters\n")
        key_flags = ["tls-cert-file", "tls-private-key-file", "service-account-key-file", "service-account-signing-key-file"]
        command = [
            installed("kube-apiserver"),
            *(f"--{flag}={folder}/server.pem" for flag in key_flags),
            f"--etcd-servers={start_etcd(stack, folder)}",
            f"--token-auth-file={folder}/tokens",
            f"--secure-port={port}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            # The reconciler refuses a loopback address.
            "--endpoint-reconciler-type=none",
            "--service-account-issuer=test",
            "--service-cluster-ip-range=10.96.0.0/24",
        ]
        self._server = Process(stack, command)
        # An empty configuration keeps kubectl away from the developer's own clusters.
        (folder / "config").touch()
        self._kubectl = [installed("kubectl"), f"--kubeconfig={folder}/config", f"--cache-dir={folder}/cache", "--warnings-as-errors"]
        self._kubectl += [f"--server=https://127.0.0.1:{port}", f"--certificate-authority={folder}/ca.pem", f"--token={token}"]
        self._server.logged("Serving securely", 3 * PATIENCE)
        eventually(self._is_ready, lambda: self._server.lines, 3 * PATIENCE)

    def kubectl(self, *arguments, stdin=""):
        done = subprocess.run([*self._kubectl, *arguments], input=stdin, capture_output=True, text=True, timeout=PATIENCE, check=False)
        if done.returncode:
            raise Refused(done.stderr)
        return done.stdout

    def _is_ready(self):
        try:
            return self.kubectl("get", "--raw=/readyz") == "ok"
        except Refused:
            return False


@pytest.fixture(scope="module")
def api_server(tmp_path_factory):
    with ExitStack() as stack:
        yield ApiServer(stack, tmp_path_factory.mktemp("kubernetes"))


@pytest.fixture
def kubectl(api_server):
    """Runs kubectl in a new namespace that enforces the strictest Pod Security Standard."""
    name = f"test-{secrets.token_hex(4)}"
    api_server.kubectl("create", "namespace", name)
    api_server.kubectl("label", "namespace", name, "pod-security.kubernetes.io/enforce=restricted")
    api_server.kubectl("create", "serviceaccount", "default", f"--namespace={name}")
    return functools.partial(api_server.kubectl, f"--namespace={name}")


def pod_of(workload):
    """The pod that the workload's controller would create."""
    template = workload["spec"]["template"]
    claims = [claim["metadata"]["name"] for claim in workload["spec"].get("volumeClaimTemplates", [])]
    volumes = template["spec"].get("volumes", []) + [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claims]
    return {"apiVersion": "v1", "kind": "Pod", "metadata": template["metadata"] | {"name": "pod"}, "spec": template["spec"] | {"volumes": volumes}}


def apply(kubectl, manifests):
    """Returns the number of replicas of each workload."""
    applied = json.loads(kubectl("apply", "--validate=strict", "--output=json", "--filename=-", stdin=manifests))
    workloads = [each for each in applied["items"] if "template" in each.get("spec", {})]
    # Some checks apply only to pods, so the server can accept a workload whose pods it would refuse.
    for workload in workloads:
        kubectl("create", "--dry-run=server", "--filename=-", stdin=json.dumps(pod_of(workload)))
    return [workload["spec"]["replicas"] for workload in workloads]


@pytest.mark.parametrize("overlay", OVERLAYS)
def test_the_manifests_are_valid(kubectl, overlay):
    apply(kubectl, build(ROOT / overlay))


@pytest.mark.parametrize("overlay", [".", "base", "shared"])
def test_the_manifests_apply_over_released_ones_without_scaling(kubectl, overlay):
    replicas = apply(kubectl, build(released("extract-released") / MANIFESTS / overlay))
    assert apply(kubectl, build(ROOT / MANIFESTS / overlay)) == replicas


@pytest.mark.parametrize(
    ("right", "wrong", "error"),
    [
        ("minReadySeconds", "minReadySecond", "unknown field"),
        ("policy/v1", "policy/v1beta1", "no matches for kind"),
        ("runAsNonRoot: true", "runAsNonRoot: false", "PodSecurity"),
        ("mountPath: /data", "mountPath: /etc/wrs/secrets", "must be unique"),
    ],
)
def test_a_mistake_is_refused(kubectl, right, wrong, error):
    with pytest.raises(Refused, match=error):
        apply(kubectl, build(ROOT / MANIFESTS).replace(right, wrong))
