// The shop of bench/incidents on Windlass: a worker, or with the argument `produce` the producer.
import { Windlass } from 'windlass-queue'
import { work } from 'windlass-queue/worker'
import handle, { attempts, concurrency, isolate, produce } from './shop-jobs.mjs'

const jobs = new Windlass({ name: 'shop' })
const task = jobs.define('handle', { queue: 'shop', maxAttempts: attempts, backoff: 'fixed:0s' })
if (process.argv[2] === 'produce') await produce(job => task.enqueue({ job }, { idempotencyKey: job }))
else await work(jobs, [task.handle(({ job }) => handle({ id: job }), { isolate })], { concurrency })
