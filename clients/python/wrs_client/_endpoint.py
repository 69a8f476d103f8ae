"""The nodes and the token of a client, as a value that can be sent to a child process."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Endpoint:
    urls: tuple[str, ...]
    """The node that the client currently uses comes first."""
    token: str | None = field(repr=False)

    def is_like(self, other: Endpoint) -> bool:
        return self.token == other.token and set(self.urls) == set(other.urls)
