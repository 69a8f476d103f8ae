"""The rows of the outbox, from the table that the npm package and the server run too."""

import json
import re

import pytest
from support import PACKAGE
from wrs_client import outbox_cancel_group, outbox_recheck, outbox_row

TEXT = (PACKAGE.parent / "outbox-rows.json").read_text(encoding="utf-8")
CASES = json.loads(re.sub(r"(\w)\{(\d+)\}", lambda found: found[1] * int(found[2]), TEXT))["cases"]
COMMANDS = {"cancel-group": outbox_cancel_group, "recheck": outbox_recheck}


@pytest.mark.parametrize("case", CASES, ids=lambda case: json.dumps(case)[:80])
def test_a_row_is_made_unless_every_server_refuses_it(case):
    command, channel, options = case.get("command"), case.get("channel", "jobs:a"), case.get("options", {})
    data = "" if command else case.get("data", "x")

    def make():
        return COMMANDS[command](channel, **options) if command else outbox_row(channel, data, **options)

    if "error" in case:
        with pytest.raises(ValueError, match=case["error"]):
            make()
    else:
        stored, row = case.get("stored", options) | ({"type": command} if command else {}), make()
        assert (row[0], row[1], json.loads(row[2])) == (channel, data, stored)
