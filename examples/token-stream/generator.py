"""Stands in for a language model: a Markov chain over a short text. The same prompt always gives the same tokens."""

import asyncio
import os
import random
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator

TOKEN_SECONDS = float(os.environ.get("STREAM_TOKEN_SECONDS", "0.12"))
TOKENS_MIN = 120
TOKENS_BEFORE_FAILURE = 15
CORPUS = """
The keeper of the lighthouse writes every ship into a book before the ship is out of sight. The storm takes the light from the tower,
and the keeper climbs the stairs with a lamp and a book. A ship that waits in the fog asks for the page where it left off. The book is
older than the tower, and the tower is older than the town. In the morning the town asks what the storm has taken, and the keeper reads
from the book until the tea is cold. A gull sits on the lamp and waits for the end of the story. The sea forgets every ship, and the
book forgets nothing. When the fog lifts, the keeper counts the boats in the harbour and writes the number under the name of the day.
"""


async def generate(prompt: str, attempt: int) -> AsyncIterator[str]:
    """Replace this with the streaming call of your model.

    A prompt with the word "broken" always fails, and one with "flaky" fails in its first attempt.
    """
    fails = "broken" in prompt or ("flaky" in prompt and attempt == 1)
    for count, word in enumerate(words(prompt)):
        if fails and count == TOKENS_BEFORE_FAILURE:
            raise ConnectionError("the model is overloaded")
        yield word
        await asyncio.sleep(TOKEN_SECONDS)


def words(prompt: str) -> Iterator[str]:
    """Yields one word at a time, with the space before it."""
    corpus = CORPUS.split()
    followers: defaultdict[str, list[str]] = defaultdict(list)
    for word, follower in zip(corpus, corpus[1:] + corpus[:1], strict=True):
        followers[word].append(follower)
    choose = random.Random(prompt).choice
    word, count = corpus[0], 1
    yield word
    while count < TOKENS_MIN or not word.endswith("."):
        word, count = choose(followers[word]), count + 1
        yield f" {word}"


if __name__ == "__main__":
    print("".join(words(" ".join(sys.argv[1:]))))
