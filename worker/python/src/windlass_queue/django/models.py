"""The table that keeps a job from its transaction until the server has confirmed it."""

from django.db import models


class UnsentJob(models.Model):
    #: Begins with the time of the enqueue in milliseconds, and sorts in the order of the enqueues.
    id = models.CharField(primary_key=True, max_length=40)
    job_id = models.CharField(max_length=36)
    #: The client's server, and whether that is the server of the project's tasks.
    url = models.TextField()
    namespace = models.TextField()
    is_own_server = models.BooleanField()
    #: The request that enqueues the job or publishes the message.
    path = models.TextField()
    body = models.BinaryField()
    #: A hash of the queue and the group. Rows with the same value are sent in order.
    sequence = models.CharField(max_length=36)
    #: The time from which other processes may send the row, in milliseconds.
    due_ms = models.BigIntegerField()
    #: Why the server will never take the job.
    refused = models.TextField(null=True)

    class Meta:
        db_table = "windlass_unsent"
        default_permissions = ()
