// The network between one client and the server. It counts the client's requests, and applies the faults that are due.

import { openGate } from '../../browser/gate.mjs';
import { LeaseAudit, acksOf } from './lease_audit.mjs';

// The server's shortest lease, and a wait that keeps an idle client from spinning.
const REAL_MS_MIN = { for: 1000, wait: 100 };
const DURATION = /^(\d+)(ms|s)$/;

const isPublish = ({ method, url, text }) => (
  method === 'FRAME' ? JSON.parse(text).op === 'publish' : method === 'POST' && /\/(messages|close)(\?|$)/.test(url));

const SELECTORS = { publish: isPublish, acks: (request) => acksOf(request).length > 0 };

/** Converts a duration that the server will measure from the clients' time to real time. */
function toReal(name, duration, speed) {
  const [, count, unit] = DURATION.exec(duration) ?? [];
  if (!Number(count)) return duration;
  return `${Math.max(REAL_MS_MIN[name], Math.round(count * (unit === 's' ? 1000 : 1) / speed))}ms`;
}

function convertDurations(request, speed) {
  request.url = request.url.replace(/(?<=[?&]wait=)\w+/, (duration) => toReal('wait', duration, speed));
  if (!request.url.includes('/leases')) return;
  request.text = request.text.replace(/"(for|wait)":"(\w+)"/g, (_, name, duration) => `"${name}":"${toReal(name, duration, speed)}"`);
}

export class Line {
  #gate;
  #owner;
  #audit;
  /** The faults that wait for their request. */
  #faults = [];
  /** The requests that will arrive late, each with the number of publishes that still overtake it. */
  #late = [];
  /** The requests whose clients are left to notice the silence. */
  #hanging = [];
  /** The faults that are being applied. */
  #running = new Set();
  /** The reasons why the line is down. */
  #outages = new Set();
  #isKilled = false;
  #isHealed = false;

  /**
   * @param {object} owner
   * @param {(step: object) => Promise<void>} owner.perform Performs the step of a fault's `meanwhile`.
   * @param {() => number} owner.speed How much faster than the server's the client's clock runs.
   * @param {(event: string, detail: string) => void} owner.note
   * @param {(request: object) => void} [owner.tamper] Changes requests, for a mutant.
   */
  static async open(server, owner) {
    const line = new Line();
    line.#owner = owner;
    line.#audit = new LeaseAudit(owner.note);
    line.#gate = await openGate(server);
    line.#gate.intercept = (request) => line.#intercept(request);
    return line;
  }

  get url() {
    return this.#gate.origin;
  }

  get audit() {
    return this.#audit;
  }

  get isOffline() {
    return this.#outages.has('offline');
  }

  get isKilled() {
    return this.#isKilled;
  }

  get isIdle() {
    return !this.#running.size;
  }

  blockWebSockets() {
    this.#gate.blocked.socket = 'refuse';
  }

  /** Applies a fault to the request after the next `after` ones. With `of`, only the requests of that selector count. */
  arm(fault) {
    this.#faults.push({ ...fault });
  }

  cut() {
    this.#gate.cut();
  }

  goDown(reason) {
    this.#outages.add(reason);
    this.#gate.isDown = true;
    this.#gate.cut();
  }

  comeUp(reason) {
    this.#outages.delete(reason);
    this.#gate.isDown = this.#outages.size > 0;
  }

  /** Nothing passes from now on, so to the server the client's process is dead. The refusals make its calls end soon. */
  kill() {
    this.#isKilled = true;
    Object.assign(this.#gate.blocked, { socket: 'refuse', events: 'refuse', polls: 'refuse', posts: 'refuse', rest: 'refuse' });
    this.#gate.cut();
  }

  /** Resolves when no request is on its way any more. */
  async deliverLate() {
    for (const late of this.#late) this.#deliver(late);
    await Promise.all(this.#late.map(({ delivery }) => delivery));
  }

  heal() {
    this.#isHealed = true;
    this.#faults = [];
    for (const request of this.#hanging) request.cut();
    this.comeUp('offline');
    this.#track(this.deliverLate());
  }

  close() {
    return this.#gate.close();
  }

  #intercept(request) {
    convertDurations(request, this.#owner.speed());
    this.#owner.tamper?.(request);
    this.#audit.observe(request);
    const counts = ({ of }) => !of || SELECTORS[of](request);
    if (/[?&"]resent\b/.test(request.url + request.text)) this.#owner.note('resent', `${request.url} ${request.text}`);
    for (const late of isPublish(request) ? this.#late : []) {
      if (late.overtakers === 0) this.#deliver(late);
      late.overtakers -= 1;
    }
    const fault = this.#faults.find((each) => counts(each) && each.after <= 0);
    for (const each of this.#faults.filter(counts)) each.after -= 1;
    if (!fault) return false;
    this.#faults.splice(this.#faults.indexOf(fault), 1);
    this.#owner.note(fault.kind, `${request.method} ${request.url} ${request.text}`);
    if (fault.of === 'acks') this.#owner.note(`acks with ${fault.kind}`, '');
    if (fault.kind === 'drop-acks') {
      request.text = JSON.stringify({ ...JSON.parse(request.text), acks: undefined });
      return false;
    }
    // A real drain is over too soon to meet a chosen request.
    if (fault.kind === 'draining-node') request.respond(503, { message: 'The node is shutting down.' });
    else this.#track(this.#apply(fault, request));
    return true;
  }

  async #apply({ kind, overtakers, meanwhile }, request) {
    // The gate takes the request over when `#intercept` has returned.
    await null;
    if (kind === 'delay-request') this.#late.push({ request, overtakers, delivery: null });
    else if (kind === 'drop-request') request.discard();
    else await request.deliver();
    if (meanwhile) {
      // The retry must not arrive before the step has happened.
      this.goDown(request);
      await this.#owner.perform(meanwhile);
      this.comeUp(request);
    }
    if (kind === 'hang' && !this.#isHealed) this.#hanging.push(request);
    else request.cut();
  }

  #deliver(late) {
    late.delivery ??= this.#track(late.request.deliver());
  }

  #track(promise) {
    const tracked = promise.finally(() => this.#running.delete(tracked));
    this.#running.add(tracked);
    return tracked;
  }
}
