"""The worker of one process.

    fetcher ──► calls ──► reporter        each has its own threads; `leases` renews every job from
    POST /fetch  handlers  POST /reports  its fetch until its report

`worker` starts and stops these parts. `supervision` and `status` connect it to the supervisor, if there is one.

A process fetches no jobs while a job's first heartbeat is overdue and cannot be sent. After another fetch,
the server would conclude that the job has never arrived, and would deliver it again.
"""
