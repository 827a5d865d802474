"""Makes `python -m windlass_queue` the same as `windlass-worker`."""

import sys

from ._cli import main

if __name__ == "__main__":
    sys.exit(main())
