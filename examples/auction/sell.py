"""Starts an auction: python sell.py LOT SECONDS"""

import os
import sys

from wrs_client import Relay

relay = Relay(os.environ["RELAY_URL"], os.environ["WRS_AUTH_TOKEN"])
relay.publish("jobs:auction", {"seconds": int(sys.argv[2])}, name="start", group=sys.argv[1])
