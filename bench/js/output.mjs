// The load of bench/output. This process follows the jobs, and its child runs them.
import assert from 'node:assert/strict'
import { fork } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { Windlass } from 'windlass-queue'
import { work } from 'windlass-queue/worker'

const [count, rate, seconds] = process.argv.slice(2).map(Number)
const jobs = new Windlass()
const answer = jobs.define('answer')
// The monotonic clock is the same in both processes.
const nowMs = () => Number(process.hrtime.bigint() / 1000n) / 1000

async function emit (_, job) {
  const start = nowMs()
  for (let number = 0; number < rate * seconds; number++) {
    // A value carries the time at which it was due, so that a worker that falls behind cannot hide the delay.
    const due = Math.round(start + number * 1000 / rate)
    if (due > nowMs()) await sleep(Math.ceil(due - nowMs()))
    job.emit([number, due])
  }
}

async function follow (handle) {
  const delays = []
  for await (const event of handle.follow()) {
    if (event.type === 'end') break
    assert.equal(event.value?.[0], delays.length)
    delays.push(nowMs() - event.value[1])
  }
  assert.equal(delays.length, rate * seconds)
  return delays
}

if (process.send) {
  await work(jobs, [answer.handle(emit)], { concurrency: count })
} else {
  const handles = await jobs.enqueueMany(Array.from({ length: count }, () => answer.job()))
  const worker = fork(process.argv[1], process.argv.slice(2), { stdio: ['ignore', 'ignore', 'inherit', 'ipc'] })
  process.on('exit', () => worker.kill('SIGKILL'))
  const delays = Float64Array.from((await Promise.all(handles.map(follow))).flat()).sort()
  const percentile = share => Math.round(delays[Math.floor(share * delays.length)])
  console.log(JSON.stringify({ values: delays.length, median_ms: percentile(0.5), p99_ms: percentile(0.99) }))
}
process.exit(0)
