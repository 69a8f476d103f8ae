"""A request-reply worker that returns the prime factors of a number. Uses only HTTP and the Python standard library.

    python3 worker.py ID TOKEN [http://127.0.0.1:8080]

ID and TOKEN identify a fan-in-out channel. Start several workers to spread the requests across them.
"""

import json
import sys
import time
import urllib.error
import urllib.request
from typing import Any

LARGEST = 10**12


def factors(number: int) -> list[int]:
    """Returns the prime factors of the number."""
    found: list[int] = []
    divisor = 2
    while divisor * divisor <= number:
        while number % divisor == 0:
            found.append(divisor)
            number //= divisor
        divisor += 1
    return found + [number] if number > 1 else found


def answer(question: dict[str, Any]) -> dict[str, Any]:
    """Returns the payload of the reply to a request."""
    number = question.get("data")
    if type(number) is not int or not 1 <= number <= LARGEST:
        return {"error": f"expected an integer from 1 to {LARGEST}"}
    return {"number": number, "factors": factors(number)}


def work(channel: str, headers: dict[str, str]) -> None:
    """Subscribes to the channel and replies to requests until the connection closes."""
    stream = urllib.request.urlopen(urllib.request.Request(f"{channel}/stream", headers=headers))
    for line in stream:
        told = json.loads(line)
        if told.get("event") == "open":
            print("ready for requests", flush=True)
        if told.get("type") != "text":
            continue
        question = json.loads(told["data"])
        reply = {"type": "reply", "origin": question["origin"], **answer(question)}
        try:
            body = json.dumps(reply).encode()
            urllib.request.urlopen(urllib.request.Request(f"{channel}/messages", body, headers)).close()
        except urllib.error.HTTPError as refusal:
            print(f"reply rejected: {refusal}", file=sys.stderr)  # 410: the requester has disconnected


def main() -> None:
    if len(sys.argv) not in (3, 4):
        sys.exit(__doc__)
    channel_id, token, node = [*sys.argv[1:], "http://127.0.0.1:8080"][:3]
    while True:
        try:
            work(f"{node}/channels/{channel_id}", {"Authorization": f"Bearer {token}"})
        except urllib.error.HTTPError as refusal:
            if refusal.code < 500:
                sys.exit(f"{refusal}: {refusal.read().decode()}")
        except OSError as lost:
            print(f"{lost}; reconnecting", file=sys.stderr)
        time.sleep(1)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        pass
