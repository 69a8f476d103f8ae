"""Notifies two users, and then everyone. See README.md."""

import os

from wrs_client import Relay, RelayError, segment

relay = Relay(os.environ["RELAY_URL"], os.environ["WRS_AUTH_TOKEN"])
followers = ["ada", "bob"]

try:
    relay.publish([f"user:{segment(user)}" for user in followers], {"text": "Grace has posted a photo."}, key="photo-42")
except RelayError as error:
    print("Not confirmed:", list(error.failed))  # All others have the message.

relay.publish("news:all", {"text": "Maintenance starts at noon."}, key="news-7")
