// OpenTelemetry's `send` and `process` spans. The application passes in the API, so the package neither depends on it nor loads a second copy.
import { describe } from './failure.js';
import { warn } from './http.js';

/** @import * as Api from '@opentelemetry/api' */
/** @import { OpenTelemetryApi, Task } from './types.js' */

// A program can load this package twice, with `import` and with `require`. One call of `instrument` covers both copies.
const TRACER = Symbol.for('wrs-client.tracer');
const shared = /** @type {{ [TRACER]?: Tracer }} */ (globalThis);

/**
 * Samplers and span processors are the application's code. Their errors must not change the outcome of a publish or a task.
 * @template T @param {() => T} action
 */
function loggingErrors(action) {
  try {
    return action();
  } catch (error) {
    warn('Cannot record a span.', error);
    return undefined;
  }
}

export class Span {
  #api;
  #span;

  /** @param {typeof Api} api @param {Api.Span} span */
  constructor(api, span) {
    this.#api = api;
    this.#span = span;
  }

  /** The fields that refer to this span. wrs carries only W3C's, whichever propagators the application has configured. */
  traceContext() {
    const context = this.#span.spanContext();
    if (!this.#api.isSpanContextValid(context)) return {};
    const { traceId, spanId, traceFlags, traceState } = context;
    return {
      traceparent: `00-${traceId}-${spanId}-${traceFlags.toString(16).padStart(2, '0')}`,
      tracestate: traceState?.serialize() || undefined,
    };
  }

  /** Calls `block` with this span as the active one. @template T @param {() => T} block */
  run(block) {
    const { context, trace } = this.#api;
    return context.with(trace.setSpan(context.active(), this.#span), block);
  }

  /** @param {string | null} [cursor] */
  setCursor(cursor) {
    if (cursor) this.#span.setAttribute('messaging.message.id', cursor);
  }

  /** @param {any} error */
  fail(error) {
    loggingErrors(() => {
      this.failAs(typeof error?.name === 'string' ? error.name : '_OTHER');
      this.#span.recordException(error?.stack ? error : describe(error));
    });
  }

  /** @param {string} type */
  failAs(type) {
    this.#span.setStatus({ code: this.#api.SpanStatusCode.ERROR }).setAttribute('error.type', type);
  }

  end() {
    loggingErrors(() => this.#span.end());
  }
}

/** @param {string | null} [name] */
const nameAttribute = (name) => (name ? { 'messaging.wrs.name': name } : {});

class Tracer {
  #api;
  #tracer;

  /** @param {typeof Api} api */
  constructor(api) {
    this.#api = api;
    this.#tracer = api.trace.getTracer('wrs-client');
  }

  /** @param {string | readonly string[]} channel @param {string | null} [name] */
  startSend(channel, name) {
    const [kind, parent] = [this.#api.SpanKind.PRODUCER, this.#api.context.active()];
    if (!Array.isArray(channel)) {
      return this.#start('send', String(channel), { kind, attributes: nameAttribute(name) }, parent);
    }
    return this.#start(
      'send',
      null,
      { kind, attributes: { ...nameAttribute(name), 'messaging.batch.message_count': channel.length } },
      parent,
    );
  }

  /** @param {Task} task */
  startProcess({ queue, cursor, name, attempt, traceparent, tracestate }) {
    const { ROOT_CONTEXT, SpanKind, createTraceState, trace } = this.#api;
    const options = {
      kind: SpanKind.CONSUMER,
      attributes: { ...nameAttribute(name), 'messaging.message.id': String(cursor), 'messaging.wrs.attempt': attempt },
    };
    // Such a task starts a trace, instead of joining that of `work`'s caller.
    if (!traceparent) return this.#start('process', queue, options, ROOT_CONTEXT);
    // The server has validated both fields.
    const [, traceId, spanId, flags] = traceparent.split('-');
    const producer = {
      traceId,
      spanId,
      traceFlags: parseInt(flags, 16),
      traceState: tracestate ? createTraceState(tracestate) : undefined,
      isRemote: true,
    };
    return this.#start(
      'process',
      queue,
      { ...options, links: [{ context: producer }] },
      trace.setSpanContext(ROOT_CONTEXT, producer),
    );
  }

  /** @param {'send' | 'process'} operation @param {string | null} channel @param {Api.SpanOptions} options @param {Api.Context} parent */
  #start(operation, channel, options, parent) {
    const attributes = {
      'messaging.system': 'wrs',
      'messaging.operation.name': operation,
      'messaging.operation.type': operation,
      ...(channel && { 'messaging.destination.name': channel }),
      ...options.attributes,
    };
    return loggingErrors(
      () =>
        new Span(
          this.#api,
          this.#tracer.startSpan(channel ? `${operation} ${channel}` : operation, { ...options, attributes }, parent),
        ),
    );
  }
}

/** Returns nothing until `instrument` is called. */
export const tracer = () => shared[TRACER];

/** @param {OpenTelemetryApi} api */
export function instrument(api) {
  if (!api?.trace || !api.context || !api.SpanKind) {
    throw new TypeError("Pass the whole API, from: import * as api from '@opentelemetry/api'.");
  }
  shared[TRACER] = new Tracer(/** @type {typeof Api} */ (api));
}
