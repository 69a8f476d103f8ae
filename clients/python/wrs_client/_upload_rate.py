"""How long a request's body may take to upload.

The kernel and proxies buffer an upload, so a client cannot tell a slow link from a silent node. It first expects an ordinary rate,
which notices a silent node soon, and lowers that rate after each timeout on a node that still responds to a small request.
"""

BYTES_PER_SECOND_MAX = 32 * 1024
# The lowest rate that the server accepts.
BYTES_PER_SECOND_MIN = 2 * 1024
# The rate after a timeout or a success is this many times lower than the rate that failed or was measured.
MARGIN = 4


class UploadRate:
    def __init__(self) -> None:
        self._bytes_per_second: float = BYTES_PER_SECOND_MAX

    def seconds_for(self, size: int) -> float:
        return size / self._bytes_per_second

    @staticmethod
    def may_cause_timeout(size: int) -> bool:
        """Whether the body takes more than a second at the lowest rate."""
        return size > BYTES_PER_SECOND_MIN

    def on_timeout(self, size: int, allowed_seconds: float) -> None:
        if allowed_seconds > 0:
            self._bytes_per_second = max(
                BYTES_PER_SECOND_MIN, min(self._bytes_per_second, size / allowed_seconds / MARGIN)
            )

    def on_response(self, size: int, seconds: float) -> None:
        if self.may_cause_timeout(size):
            measured = size / max(seconds, 0.001)
            self._bytes_per_second = min(BYTES_PER_SECOND_MAX, max(self._bytes_per_second, measured / MARGIN))
