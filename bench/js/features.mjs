// The TypeScript load of bench/features. It also runs the worker. py/features.py does the same in Python.
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { Windlass } from 'windlass-queue'
import { work } from 'windlass-queue/worker'

const CONCURRENCY = 50
const TIMEOUT_MS = 120_000

const jobs = new Windlass()
const [plain, many, parent] = ['plain', 'many', 'parent'].map(kind => jobs.define(kind))
const range = size => Array.from({ length: size }, (_, n) => n)
const resultOf = handle => handle.result({ timeout: `${TIMEOUT_MS}ms` })

async function inTurn (items, call) {
  let count = 0
  for await (const item of items) {
    await call?.(item)
    count++
  }
  return count
}

async function runParent ({ feature, size }, job) {
  const step = n => job.step(`step-${n}`, () => n)
  if (feature === 'steps') return await inTurn(range(size), step)
  if (feature === 'parallel_steps') return (await Promise.all(range(size).map(step))).length
  if (feature === 'loop') return await job.loop('turns', n => n < size ? n + 1 : undefined, 0)
  if (feature === 'series') return await inTurn(range(size), () => job.receive('chat'))
  if (feature === 'signals') return await job.waitFor('go')
  return (await job.runAll('children', range(size).map(n => plain.job({ n })))).length
}

async function waitForScheduled (count, queue) {
  const scheduled = () => jobs.count({ queue, state: 'scheduled' })
  const deadline = Date.now() + TIMEOUT_MS
  while (await scheduled() !== count && Date.now() < deadline) await sleep(10)
  return scheduled()
}

// Waits for the last job only, because a request for each result would take longer than the jobs.
async function drain (handles) {
  await resultOf(handles.at(-1))
  return handles.length
}

async function prepare (feature, queue, size) {
  // No worker serves this queue.
  const stored = { queue, delay: '1h', ...(feature.includes('unique') && { unique: true }) }
  const enqueueMany = (type, options, tx) => jobs.enqueueMany(range(size).map(n => type.job({ n }, options)), { tx })
  const enqueue = () => inTurn(range(size), n => plain.enqueue({ n }, stored))
  const enqueueStored = async () => (await enqueueMany(plain, stored)).length
  const inParent = async () => resultOf(await parent.enqueue({ feature, size }))
  let database, waiting
  if (feature === 'outbox') {
    database = new pg.Client(process.env.DATABASE_URL)
    await database.connect()
  } else if (feature === 'signals') {
    waiting = await jobs.enqueueMany(range(size).map(() => parent.job({ feature })))
    await waitForScheduled(size, 'default')
  } else if (['list', 'search', 'count', 'count_state'].includes(feature)) {
    await enqueueStored()
  }
  return {
    enqueue,
    unique: enqueue,
    enqueue_many: enqueueStored,
    unique_many: enqueueStored,
    steps: inParent,
    parallel_steps: inParent,
    loop: inParent,
    run_all: inParent,
    async signals () {
      await inTurn(waiting, handle => handle.signal('go', 1))
      return drain(waiting)
    },
    async series () {
      const handle = await parent.enqueue({ feature, size }, { delay: '1h' })
      await inTurn(range(size), n => handle.send('chat', n))
      await handle.retry()
      return resultOf(handle)
    },
    async outbox () {
      await database.query('BEGIN')
      await enqueueMany(plain, stored, database)
      await database.query('COMMIT')
      await database.end()
      return waitForScheduled(size, queue)
    },
    run: async () => drain(await enqueueMany(plain)),
    many: async () => drain(await enqueueMany(many)),
    list: () => inTurn(jobs.list({ queue })),
    search: async () => size * await inTurn(jobs.list({ queue, filter: 'args.n:7' })),
    count: () => jobs.count({ queue, filter: 'args.n>=0' }),
    count_state: () => jobs.count({ queue, state: 'scheduled' })
  }[feature]
}

const manyHandler = many.handleMany(payloads => payloads.map(({ n }) => n), { maxJobs: 500, maxWait: '10ms' })
void work(jobs, [plain.handle(({ n }) => n), manyHandler, parent.handle(runParent)], { concurrency: CONCURRENCY })

let run
for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line)
  if (request.length > 0) run = await prepare(...request)
  console.log(String(request.length > 0 ? Number(run !== undefined) : await run()))
}
process.exit(0)
