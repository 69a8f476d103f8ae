"""Follows docs/production.md as printed. Host names become loopback addresses, and machines.py stands in for ssh, scp and systemd."""

import re
import subprocess
import sys

import pytest
import requests
import trustme
from processes import PATIENCE, Process, eventually, reserve_port
from test_docs import DOCS, HERE, examples

HOSTS = {"one.example": "127.0.0.2", "two.example": "127.0.0.3", "three.example": "127.0.0.4"}


def commands():
    """The page as one script, in which its additions to files have become commands."""
    [unit] = examples("deployment.md", "ini")
    script = ""
    for language, text in re.findall(r"^```(\w+)\n(.*?)^```$", (DOCS / "production.md").read_text(), re.MULTILINE | re.DOTALL):
        if language == "toml":
            script += f"cat - wrs.toml >edited <<'END'\n{text}END\nmv edited wrs.toml\n"
        elif language == "ini":
            script += "cat >wrs.service <<'END'\n" + unit.replace("[Service]\n", f"[Service]\n{text}") + "END\n"
        else:
            assert language == "sh"
            script += text
    return script


@pytest.mark.parametrize(("failing", "restarts"), [("nothing", 2), ("wrs check", 0), ("scp wrs", 0), ("scp -rp", 0), ("ssh root@one", 1)])
def test_an_upgrade_ends_at_the_first_error(failing, restarts):
    """The reader's shell has no `set -e`."""
    stand_ins = "".join(f'{name}() {{ echo {name}; [ "{name} $1" != "{failing}" ]; }}\n' for name in ("wrs", "scp", "ssh", "on"))
    [upgrade] = examples("production.md", "sh", "Upgrade")
    done = subprocess.run(["bash", "--norc", "-c", f"{stand_ins}nodes='one two'\n{upgrade}"], capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.stdout.split().count("ssh") == restarts


def test_the_production_page_leads_to_a_cluster_that_is_backed_up_and_upgraded(binary, stack, start, tmp_path):
    (tmp_path / "bin").mkdir()
    programs = {"wrs": binary} | {name: f"{sys.executable} {HERE}/machines.py {tmp_path} {name}" for name in ("ssh", "scp", "systemctl")}
    for name, command in programs.items():
        (tmp_path / "bin" / name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        (tmp_path / "bin" / name).chmod(0o755)
    for host in HOSTS.values():
        for directory in ("etc/systemd/system", "usr/local/bin", "var/lib/wrs"):
            (tmp_path / host / directory).mkdir(parents=True)
    authority, ca = trustme.CA(), str(tmp_path / "ca.pem")
    authority.cert_pem.write_to_path(ca)
    issued = authority.issue_cert(*HOSTS.values())
    issued.cert_chain_pems[0].write_to_path(tmp_path / "fullchain.pem")
    issued.private_key_pem.write_to_path(tmp_path / "privkey.pem")

    port, node_port = reserve_port(stack), reserve_port(stack)
    replaced = HOSTS | {"relay.example": HOSTS["one.example"], ":8443": f":{port}", ":4000": f":{node_port}"}
    script = re.sub("|".join(map(re.escape, replaced)), lambda found: replaced[found[0]], commands())
    settings = {"WRS_API_PORT": port, "WRS_NODE_PORT": node_port, "CURL_CA_BUNDLE": ca, "SSL_CERT_FILE": ca}
    # The shell outlives the script, because the nodes end with its process group.
    script = f'cd "{tmp_path}"; PATH=$PWD/bin:$PATH\n(set -euo pipefail\n{script})\necho "exit code $?"; sleep infinity'
    terminal = Process(stack, ["bash", "--norc", "-c", script], settings)
    assert terminal.logged(r"exit code (\d+)\n", patience=5 * PATIENCE)[1] == "0", "".join(terminal.lines)

    token = (tmp_path / "relay/secrets/api-token").read_text()
    bearer = {"Authorization": f"Bearer {token}"}
    for host in HOSTS.values():
        url = f"https://{host}:{port}"
        assert len((tmp_path / host / "pids").read_text().split()) >= 2, "the upgrade has restarted the node"
        assert requests.get(f"{url}/channels", verify=ca, timeout=PATIENCE).status_code == 401
        cluster = requests.get(f"{url}/cluster", headers=bearer, verify=ca, timeout=PATIENCE).json()["data"]
        assert len(cluster["storage"]["replicas"]) == 3
    restored = start(WRS_DATA_DIR=str(tmp_path / "restored"), WRS_ID_LENGTH="8", WRS_AUTH="true", WRS_AUTH_TOKEN=token)
    eventually(lambda: requests.get(f"{restored.http}/readyz", timeout=PATIENCE).ok, lambda: "the restored node is not ready")
    for server in (url, restored.http):
        leased = requests.post(f"{server}/channels/jobs:test/leases?wait=30s", headers=bearer, verify=ca, timeout=PATIENCE)
        assert [task["data"] for task in leased.json()["data"]] == ["first task"]
