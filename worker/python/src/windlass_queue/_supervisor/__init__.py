"""The processes of the command `windlass-worker`.

`supervisor` spawns a `child` for each worker, and watches it through a `child_handle`. A `guard` ends the child if the
supervisor cannot. A child passes isolated jobs to its `pool`, whose processes run `isolated`.
"""
