"""`segment` gives every id the spelling that the server expects."""

import json
from pathlib import Path
from uuid import UUID

import pytest
from wrs_client import segment

SHARED = json.loads((Path(__file__).parents[2] / "segments.json").read_text(encoding="utf-8"))


def test_segment_agrees_with_the_shared_cases():
    assert [[id, segment(id)] for id, _ in SHARED["cases"]] == SHARED["cases"]


def test_a_uuid_is_its_text():
    text = "0f8fad5b-d9cb-469f-a165-70867728950e"
    assert segment(UUID(text)) == text


@pytest.mark.parametrize("id", [*SHARED["refused"], b"ada", "\ud83d", "a\udc80", "\ud83d\ude00"], ids=ascii)
def test_a_value_without_a_segment_is_refused(id):
    with pytest.raises(ValueError, match=r"An id must be|too long"):
        segment(id)
