"""Adds the numbers of each request. See README.md."""

import json
from pathlib import Path

from websockets.sync.client import connect

channel, token = Path("rpc").read_text().split()
with connect(f"ws://127.0.0.1:8080/channels/{channel}/connect?token={token}") as socket:
    for text in socket:
        request = json.loads(text)
        if request["type"] != "request":
            continue  # An error, as when a caller has left before its reply.
        reply = {"type": "reply", "origin": request["origin"], "id": request.get("id")}
        try:
            reply["sum"] = sum(request["numbers"])
        except (KeyError, TypeError):
            reply["error"] = "Send a list of numbers."
        socket.send(json.dumps(reply))
