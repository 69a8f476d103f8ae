"""The table of markers."""

from django.db import models


class Marker(models.Model):
    """Proves that the transaction around an `enqueue` has committed. Times are Unix milliseconds."""

    id: models.CharField[str, str] = models.CharField(max_length=32, primary_key=True)
    backend: models.CharField[str, str] = models.CharField(max_length=255)
    queue: models.CharField[str, str] = models.CharField(max_length=195)
    queue_id: models.CharField[str, str] = models.CharField(max_length=64)
    """Tells the queue from one of the same name on another server."""
    cursor: models.CharField[str, str] = models.CharField(max_length=64)
    created_at: models.BigIntegerField[int, int] = models.BigIntegerField()
    check_at: models.BigIntegerField[int, int] = models.BigIntegerField(db_index=True)
    """When a worker next asks wrs whether the task has ended."""

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.queue}:{self.cursor}"
