"""The processes of the command `windlass-worker`.

The `supervisor` spawns a `child` process for each worker, and watches it through a `child_handle`. A `guard`
process ends the child if the supervisor cannot. A child passes isolated jobs to its `pool`, whose processes
run the module `isolated`.

The manual's page "The Python worker" has the main rules. These cover the rarer cases:

- A child at `--max-jobs` or `--max-memory`, or without free file descriptors, finishes its jobs. Its replacement starts
  at once, and the two share `--concurrency`. A call with many jobs counts as one. Memory is the resident size, checked
  before each fetch.
- A job uses no attempt if its process dies before it starts, or if it cannot start within 10 s.
- If the supervisor cannot tell which job holds the GIL, as among `async def` handlers or outside Linux, it waits ten
  times `--stuck-timeout` before it kills the child. The other jobs are interrupted as at a stop.
- If only the supervisor is killed, the children stop as after SIGTERM, and one that is blocked for half of `--lease` is
  killed. On Linux, Ctrl-Z suspends only the supervisor.
- As process 1 of a container, the supervisor reaps orphaned processes.
"""
