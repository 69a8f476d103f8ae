// Counts the primes below a limit for each job, and reports its progress. Usage: RELAY_URL=… RELAY_TOKEN=… node worker.js
import { setTimeout as sleep } from 'node:timers/promises';
import { Relay, segment } from 'wrs-client/backend';

const relay = new Relay(process.env.RELAY_URL ?? 'http://127.0.0.1:8080', process.env.RELAY_TOKEN);

/** @param {number} number */
function isPrime(number) {
  for (let factor = 2; factor * factor <= number; factor += 1) if (number % factor === 0) return false;
  return number > 1;
}

// The short lease returns the job of a crashed worker soon. The default is 30 seconds.
const counting = relay.work('jobs:primes', (task) => relay.stream(`stream:${segment(task.user ?? '')}:${task.cursor}`, async (out) => {
  const { limit, crashAt, crashes } = task.json();
  if (!Number.isInteger(limit)) {
    out.error = 'The limit must be a whole number.';
    throw new Error(`Bad limit: ${limit}`);
  }
  let primes = 0;
  for (let percent = 1, number = 0; percent <= 100; percent += 1) {
    for (; number < limit * percent / 100; number += 1) primes += Number(isPrime(number));
    out.progress({ percent });
    // No cleanup and no nack, as when the machine loses power.
    if (percent === crashAt && task.attempt <= crashes) process.kill(process.pid, 'SIGKILL');
    // Stands for slow I/O. Long work must yield, so that the worker can send its progress and extend its lease.
    await sleep(20, null, { signal: out.signal });
  }
  return { primes };
}, { task }), { lease: 3 });

// A worker that crashes in the last attempt cannot end its stream. Without `error`, closing it would mean that the user has stopped the job.
const reporting = relay.work('jobs:failures', async (report) => {
  const { queue, cursor } = report.json();
  const task = await relay.task(queue, cursor);
  // Someone may have retried or discarded the dead letter since this report.
  if (task?.state === 'dead') await relay.closeStream(`stream:${segment(task.user ?? '')}:${cursor}`, { error: 'The job keeps crashing its worker.' });
}, { lease: 3 });

await Promise.all([counting, reporting]);
