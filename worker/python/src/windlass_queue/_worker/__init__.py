"""The worker of one process.

    fetcher ──► calls ──► reporter        each has its own threads; `leases` renews every job from
    POST /fetch  handlers  POST /reports  its fetch until its report

`worker` starts and stops these parts. `supervision` and `status` connect it to the supervisor, if there is one.
"""
