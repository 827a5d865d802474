from windlass_queue import Windlass

jobs = Windlass(timeout=60, before_enqueue=lambda job: job.headers.update(tenant="acme"))
