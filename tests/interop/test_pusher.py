"""Clients and backends that were written for Pusher, with a node in its place."""

import json
import pathlib
import subprocess

import pusher
import pytest
from websockets.sync.client import connect

HERE = pathlib.Path(__file__).resolve().parent
APP = "3:278d425bdf160c739803:7ad3773142a6692b25b8"
PATIENCE = 300


@pytest.mark.parametrize("way", ["ws", "xhr_streaming", "xhr_polling"])
def test_pushers_clients_find_everything_they_know(start, way):
    """pusher-js, Laravel Echo and the server library for Node; with WebSockets, and where there are none."""
    node = start(WRS_PUSHER_APP=APP)
    if not (HERE / "node_modules" / "pusher-js").is_dir():
        subprocess.run(["npm", "ci", "--silent", "--no-audit", "--no-fund"], cwd=HERE, check=True)
    environment = {"PATH": subprocess.os.environ["PATH"], "PORT": str(node.port), "WAY": way, "APP": APP}
    command = ["node", "--test", "pusher.test.mjs"]
    done = subprocess.run(
        command, check=False, cwd=HERE, env=environment, capture_output=True, text=True, timeout=PATIENCE
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_server_library_for_python_is_understood(start):
    """It signs requests in its own way, and reads the answers."""
    node = start(WRS_PUSHER_APP=APP)
    app, key, secret = APP.split(":")
    backend = pusher.Pusher(app_id=app, key=key, secret=secret, host="127.0.0.1", port=node.port, ssl=False)
    assert backend.trigger(["news", "private-talk"], "word", {"text": "ü"}) == {}
    assert backend.trigger_batch([{"channel": "news", "name": "word", "data": "x"}]) == {}
    assert backend.channels_info() == {"channels": {}}
    assert backend.channel_info("news", ["subscription_count"]) == {"occupied": False, "subscription_count": 0}
    assert backend.users_info("presence-room") == {"users": []}
    with pytest.raises(pusher.errors.PusherBadRequest):
        backend.users_info("news")
    stranger = pusher.Pusher(app_id=app, key=key, secret="wrong", host="127.0.0.1", port=node.port, ssl=False)
    with pytest.raises(pusher.errors.PusherBadAuth):
        stranger.trigger("news", "word", {})


def test_an_unknown_key_gets_an_error_event_before_the_close(start):
    """The Java client reports `pusher:error`, but no close code."""
    node = start(WRS_PUSHER_APP=APP)
    with connect(f"ws://127.0.0.1:{node.port}/app/unknown?protocol=7") as client:
        message = json.loads(client.recv(timeout=PATIENCE))
    assert (message["event"], message["data"]["code"]) == ("pusher:error", 4001)
