"""The worker of one process, and the supervisor that runs several such processes.

    fetcher ──► calls ──► reporter        each has its own threads; `leases` renews every job from
    POST /fetch  handlers  POST /reports  its fetch until its report

`worker` starts and stops these parts. `supervisor` spawns one `child` for each process, and its `child_handle` reads the
child's `status`. `calls` passes isolated jobs to the `pool`, whose processes run `isolated`.
Each child has a `guard`, which ends it if the supervisor cannot.
"""
