"""Tokens from PyJWT, jose and an OpenID provider, and the files and URLs that a node loads for them."""

import base64
import datetime
import hmac
import http.server
import json
import os
import pathlib
import signal
import subprocess
import threading
import time

import jwt
import pytest
import requests
from conftest import Server
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from websockets.sync.client import connect

HERE = pathlib.Path(__file__).resolve().parent
PATIENCE = 120
SECRET = "a secret of at least thirty-two bytes"
ISSUER, AUDIENCE = "https://idp.example", "relay"
NAMESPACES = {
    "user": {
        "pattern": "pub-sub",
        "history": True,
        "allow": [{"channels": "user:{sub}", "may": ["receive", "send"]}],
    }
}
SETTINGS = {
    "WRS_AUTH": "true",
    "WRS_AUTH_TOKEN": "operator",
    "WRS_AUTH_RESOURCES": "manage",
    "WRS_JWT_ISSUER": ISSUER,
    "WRS_JWT_AUDIENCE": AUDIENCE,
    "WRS_NAMESPACES": json.dumps(NAMESPACES),
    "WRS_SHARDS": "2",
}


@pytest.fixture(params=["smol", "glommio"])
def any_binary(request, binary):
    """Each server. They share the loading, but wake their shards differently."""
    path = binary if request.param == "smol" else os.environ.get("WRS_BIN_GLOMMIO")
    return path or pytest.skip("WRS_BIN_GLOMMIO is not set")


@pytest.fixture(scope="module")
def keys():
    return {
        "RS256": rsa.generate_private_key(65537, 2048),
        "ES256": ec.generate_private_key(ec.SECP256R1()),
        "ES384": ec.generate_private_key(ec.SECP384R1()),
        "EdDSA": ed25519.Ed25519PrivateKey.generate(),
    }


def jwk(keys, algorithm):
    return jwt.get_algorithm_by_name(algorithm).to_jwk(
        keys[algorithm].public_key(), as_dict=True
    ) | {"kid": algorithm}


def claims(user="ada", without=None):
    now = int(time.time())
    everything = {
        "sub": user,
        "iss": ISSUER,
        "aud": AUDIENCE,
        "iat": now,
        "exp": now + 3600,
    }
    return {name: value for name, value in everything.items() if name != without}


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def start_with_keys(start, tmp_path, key_set, **settings):
    (tmp_path / "keys.json").write_text(json.dumps({"keys": key_set}))
    return start(**SETTINGS | {"WRS_JWT_KEYS": str(tmp_path / "keys.json")} | settings)


def read(node, token, user="ada"):
    headers = {"Authorization": f"Bearer {token}"}
    return requests.get(
        f"{node.http}/channels/user:{user}/messages", headers=headers, timeout=PATIENCE
    )


def assert_accepted(node, token, user):
    """The token works as a browser sends it, and as a header."""
    with connect(
        f"{node.ws}/channels/user:{user}/connect",
        subprotocols=["wrs", f"wrs.token.{token}"],
    ) as socket:
        socket.send("hi")
        assert socket.recv(timeout=PATIENCE) == "hi"
    assert read(node, token, user).json()["data"][-1]["user"] == user


def assert_refused(node, token, check):
    problem = read(node, token).json()
    assert (problem["status"], problem["code"]) == (
        401,
        "token-invalid",
    ) and check in problem["detail"], problem


def next_event(node, name):
    """Reads the log up to an event."""
    timer = threading.Timer(PATIENCE, node.process.kill)
    timer.start()
    try:
        return next(line for line in node.process.stdout if f" {name} " in line)
    finally:
        timer.cancel()


def until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def tool(*arguments):
    if not (HERE / "node_modules" / "oidc-provider").is_dir():
        subprocess.run(
            ["npm", "ci", "--silent", "--no-audit", "--no-fund"], cwd=HERE, check=True
        )
    return ["node", str(HERE / "jwt_tools.mjs"), *arguments]


def test_pyjwt_tokens_work_with_all_algorithms(start, tmp_path, keys):
    node = start_with_keys(
        start,
        tmp_path,
        [jwk(keys, algorithm) for algorithm in keys],
        WRS_JWT_SECRET=SECRET,
    )
    for algorithm, key in (keys | {"HS256": SECRET}).items():
        for headers in ({"kid": algorithm}, None):
            assert_accepted(
                node, jwt.encode(claims(algorithm), jwt.Key.load(key, algorithm), headers=headers), algorithm
            )


def test_a_key_that_names_its_algorithm_allows_no_other(start, tmp_path, keys):
    key = jwk(keys, "RS256")
    node = start_with_keys(start, tmp_path, [key, key | {"kid": "pss", "alg": "PS256"}])

    def token(algorithm, kid):
        return jwt.encode(claims(), jwt.Key.load(keys["RS256"], algorithm), headers={"kid": kid})

    assert_accepted(node, token("PS512", "RS256"), "ada")
    assert_accepted(node, token("PS256", "pss"), "ada")
    assert_refused(node, token("RS256", "pss"), "type of its key")


def test_pyjwt_tokens_work_with_pem_keys_and_a_base64_secret(start, tmp_path, keys):
    pem, formats = serialization.Encoding.PEM, serialization.PublicFormat
    pkcs1, certified = (rsa.generate_private_key(65537, bits) for bits in (3072, 2048))
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "idp.example")])
    day = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
    certificate = x509.CertificateBuilder(
        name, name, certified.public_key(), 1, day, day
    ).sign(certified, hashes.SHA256())
    blocks = [
        key.public_key().public_bytes(pem, formats.SubjectPublicKeyInfo)
        for key in keys.values()
    ]
    blocks += [
        pkcs1.public_key().public_bytes(pem, formats.PKCS1),
        certificate.public_bytes(pem),
    ]
    (tmp_path / "keys.pem").write_bytes(b"".join(blocks))
    secret = os.urandom(64)
    node = start(
        **SETTINGS,
        WRS_JWT_KEYS=str(tmp_path / "keys.pem"),
        WRS_JWT_SECRET=f"base64:{base64.b64encode(secret).decode()}",
    )
    signers = [*keys.items(), ("PS256", pkcs1), ("RS512", certified)]
    signers += [(algorithm, secret) for algorithm in ("HS256", "HS384", "HS512")]
    for algorithm, key in signers:
        for headers in ({"kid": "any"}, None):
            token = jwt.encode(claims(algorithm), jwt.Key.load(key, algorithm), headers=headers)
            assert_accepted(node, token, algorithm)
    stranger = ec.generate_private_key(ec.SECP384R1())
    assert_refused(node, jwt.encode(claims(), jwt.Key.load(stranger, "ES384")), "signature")


def test_jose_tokens_work_with_all_algorithms(start, tmp_path):
    signed = json.loads(
        subprocess.check_output(
            tool("sign", ISSUER, AUDIENCE, SECRET), timeout=PATIENCE
        )
    )
    node = start_with_keys(start, tmp_path, signed["keys"], WRS_JWT_SECRET=SECRET)
    assert len(signed["tokens"]) == 12
    for algorithm, token in signed["tokens"].items():
        assert_accepted(node, token, algorithm)


def test_a_refusal_names_the_failed_check(start, tmp_path, keys):
    node = start_with_keys(
        start, tmp_path, [jwk(keys, algorithm) for algorithm in keys]
    )
    assert_refused(node, jwt.encode(claims(), None, "none"), '("alg") must be')
    assert_refused(
        node,
        jwt.encode(claims(), jwt.Key.load(ec.generate_private_key(ec.SECP521R1()), "ES512")),
        '("alg") must be',
    )
    assert_refused(
        node,
        jwt.encode(claims(), jwt.Key.load(keys["ES256"], "ES256"), headers={"kid": "RS256"}),
        "type of its key",
    )
    stranger = ec.generate_private_key(ec.SECP256R1())
    assert_refused(
        node, jwt.encode(claims(), jwt.Key.load(stranger, "ES256"), headers={"kid": "ES256"}), "signature"
    )
    for name in ("iss", "aud", "exp", "iat"):
        assert_refused(
            node,
            jwt.encode(claims(without=name), jwt.Key.load(keys["RS256"], "RS256")),
            f'"{name}" is missing',
        )
    # A public key is never an HMAC secret. PyJWT refuses to sign this.
    pem = (
        keys["RS256"]
        .public_key()
        .public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
    )
    signed = ".".join(
        encode(json.dumps(part).encode())
        for part in ({"alg": "HS256", "kid": "RS256"}, claims())
    )
    assert_refused(
        node,
        f"{signed}.{encode(hmac.digest(pem, signed.encode(), 'sha256'))}",
        "is HS256",
    )


def test_key_rotation_of_an_openid_provider(start):
    with subprocess.Popen(
        tool("provider", AUDIENCE), stdout=subprocess.PIPE, text=True
    ) as provider:
        try:
            issuer = json.loads(
                next(line for line in provider.stdout if line.startswith("{"))
            )["issuer"]
            discovery = requests.get(
                f"{issuer}/.well-known/openid-configuration", timeout=PATIENCE
            ).json()

            def login():
                form = {"grant_type": "client_credentials"}
                response = requests.post(
                    discovery["token_endpoint"],
                    form,
                    auth=("ada", "s"),
                    timeout=PATIENCE,
                )
                return response.json()["access_token"]

            node = start(
                **SETTINGS
                | {"WRS_JWT_ISSUER": issuer, "WRS_JWT_KEYS": discovery["jwks_uri"]}
            )
            old = login()
            until(lambda: read(node, old).status_code != 503)
            with connect(f"{node.ws}/channels/user:ada/connect?token={old}") as socket:
                requests.post(f"{issuer}/rotate", timeout=PATIENCE)
                new = login()
                assert (
                    jwt.get_unverified_header(new)["kid"]
                    != jwt.get_unverified_header(old)["kid"]
                )
                assert_accepted(node, new, "ada")
                assert socket.recv(timeout=PATIENCE) == "hi", (
                    "removing a key closes no connection"
                )
            began = time.monotonic()
            for _ in range(10):
                assert_refused(node, old, '("kid") is not in')
            downloads = int(requests.get(f"{issuer}/downloads", timeout=PATIENCE).text)
            assert 2 <= downloads <= 3 + (time.monotonic() - began) // 10
        finally:
            provider.kill()


def test_a_large_key_set_loads_and_survives_a_failing_url(start, keys):
    rsa_key = jwk(keys, "RS256")
    # Some providers write the modulus as a signed number, and attach certificates.
    rsa_key["n"] = encode(b"\0" + base64.urlsafe_b64decode(rsa_key["n"] + "=="))
    responses = [(200, json.dumps({"keys": [rsa_key | {"x5c": ["A" * 250_000]}]}))]
    paths = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            paths.append(self.path)
            status, text = responses[-1]
            self.send_response(status)
            self.send_header("Location", "/moved")
            self.end_headers()
            self.wfile.write(text.encode())

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        node = start(
            **SETTINGS, WRS_JWT_KEYS=f"http://127.0.0.1:{server.server_port}/keys"
        )
        token = jwt.encode(claims(), jwt.Key.load(keys["RS256"], "RS256"))
        until(lambda: read(node, token).status_code != 503)
        for status, text, reason in [
            (302, "", "redirects are not followed"),
            (500, "", "HTTP status 500"),
            (200, '{"jwks_uri":"x"}', "discovery document"),
            (
                200,
                json.dumps({"keys": [], "padding": "A" * 270_000}),
                "exceeds 256 KiB",
            ),
        ]:
            responses.append((status, text))
            node.process.send_signal(signal.SIGHUP)
            assert reason in next_event(node, "jwt-keys-failed")
            assert read(node, token).status_code == 200
        assert set(paths) == {"/keys"}
        server.shutdown()


def test_sighup_reloads_valid_files(any_binary, tmp_path, keys):
    file = tmp_path / "namespaces.json"
    file.write_text("{}")
    node = start_with_keys(
        lambda **settings: Server(any_binary, **settings),
        tmp_path,
        [jwk(keys, "EdDSA")],
        WRS_NAMESPACES=str(file),
    )
    try:
        token = jwt.encode(claims(), jwt.Key.load(keys["EdDSA"], "EdDSA"))
        assert read(node, token).status_code == 403
        for text, event in [
            (json.dumps(NAMESPACES), "namespaces-reloaded"),
            ('{"user":', "namespaces-reload-failed"),
        ]:
            file.write_text(text)
            node.process.send_signal(signal.SIGHUP)
            next_event(node, event)
            until(lambda: read(node, token).status_code == 200)
        (tmp_path / "keys.json").write_text(json.dumps({"keys": [jwk(keys, "ES256")]}))
        node.process.send_signal(signal.SIGHUP)
        until(lambda: read(node, token).status_code == 401)
        assert_accepted(node, jwt.encode(claims(), jwt.Key.load(keys["ES256"], "ES256")), "ada")
    finally:
        node.stop()


def test_wrs_jwt_signs_a_token_that_pyjwt_and_the_node_accept(binary, start):
    def run(*arguments, **settings):
        return subprocess.run(
            [binary, *arguments],
            env=settings,
            capture_output=True,
            text=True,
            check=False,
            timeout=PATIENCE,
        )

    signing = {
        "WRS_JWT_SECRET": SECRET,
        "WRS_JWT_ISSUER": ISSUER,
        "WRS_JWT_AUDIENCE": AUDIENCE,
    }
    flags = [
        "--receive",
        "room:*,user:ada",
        "--send",
        "user:ada",
        "--ttl",
        "15m",
        "--info",
        '{"n":1}',
        "--claims",
        '{"o":2}',
    ]
    token = run("jwt", "ada", *flags, **signing).stdout.strip()
    decoded = jwt.decode(token, jwt.Key.load(SECRET, "HS256"), ["HS256"], issuer=ISSUER, audience=AUDIENCE)
    assert decoded["wrs"] == {
        "receive": ["room:*", "user:ada"],
        "send": ["user:ada"],
        "info": {"n": 1},
    }
    assert (decoded["exp"] - decoded["iat"], decoded["o"]) == (900, 2)
    assert_accepted(start(**SETTINGS | signing), token, "ada")
    without_rooms = run("jwt", "ada", "--receive", "", **signing).stdout.strip()
    assert jwt.decode(without_rooms, jwt.Key.load(SECRET, "HS256"), ["HS256"], audience=AUDIENCE)["wrs"] == {"receive": []}
    for done, expected in [
        (run("jwt", "ada", "--claims", '{"wrs":{"Send":[]}}', **signing), "wrs.Send"),
        (run("jwt", "ada"), "WRS_JWT_SECRET"),
        (run("jwt", "ada", "--ttl", "8d", **signing), "WRS_JWT_MAX_TTL"),
        (run("jwt", "ada", "--send", "room", **signing), "patterns"),
        (
            run("--port-api", "0", "--port-node", "0", **signing),
            "requires WRS_AUTH=true",
        ),
    ]:
        assert (
            (done.returncode, done.stdout) == (2, "")
            and expected in done.stderr
            and SECRET not in done.stderr
        )
    assert run("help", "jwt").stdout.startswith("usage: wrs jwt USER")
