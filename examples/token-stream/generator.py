"""Stands in for a language model: a Markov chain over a short text. The same prompt always gives the same tokens."""

import random
import sys
from collections import defaultdict
from collections.abc import Iterator

TOKENS_MIN = 120
TOKENS_BEFORE_FAILURE = 15
CORPUS = """
The keeper of the lighthouse writes every ship into a book before the ship is out of sight. The storm takes the light from the tower,
and the keeper climbs the stairs with a lamp and a book. A ship that waits in the fog asks for the page where it left off. The book is
older than the tower, and the tower is older than the town. In the morning the town asks what the storm has taken, and the keeper reads
from the book until the tea is cold. A gull sits on the lamp and waits for the end of the story. The sea forgets every ship, and the
book forgets nothing. When the fog lifts, the keeper counts the boats in the harbour and writes the number under the name of the day.
"""


def generate(prompt: str, attempt: int = 1) -> Iterator[str]:
    """Yields one word at a time, with the space before it. Replace this with the streaming call of your model.

    A prompt with the word "broken" always fails, and one with "flaky" fails in its first attempt.
    """
    fails = "broken" in prompt or ("flaky" in prompt and attempt == 1)
    words = CORPUS.split()
    followers: defaultdict[str, list[str]] = defaultdict(list)
    for word, follower in zip(words, words[1:] + words[:1], strict=True):
        followers[word].append(follower)
    choose = random.Random(prompt).choice
    word, count = words[0], 1
    yield word
    while count < TOKENS_MIN or not word.endswith("."):
        if fails and count == TOKENS_BEFORE_FAILURE:
            raise ConnectionError("the model is overloaded")
        word, count = choose(followers[word]), count + 1
        yield f" {word}"


if __name__ == "__main__":
    print("".join(generate(" ".join(sys.argv[1:]), attempt=2)))
