// The TypeScript package of Windlass: enqueue / enqueueMany, and one worker. bench/lib/packages.py installs the package.
import { Windlass } from 'windlass-queue'
import { work } from 'windlass-queue/worker'
import { num, main } from './common.mjs'

const jobs = new Windlass()
const noop = jobs.define('noop')
main({
  async setup () {},
  async producer () {
    return { put: payloads => payloads.length === 1 ? noop.enqueue(payloads[0]) : jobs.enqueueMany(payloads.map(payload => noop.job(payload))) }
  },
  async worker (handler) {
    // The worker runs until a signal stops it.
    const start = () => { work(jobs, [noop.handle(async payload => { handler(payload) })], { concurrency: num('conc', 100) }).then(() => process.exit(0)) }
    return { start, stop () {} }
  },
  async close () {}
})
