// The spans of `instrument`, on the real SDK. tests/interop/test_tracing.py crosses languages.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { after, before, describe, mock, test } from 'node:test';
import * as api from '@opentelemetry/api';
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks';
import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider } from '@opentelemetry/sdk-trace';
import { Release, instrument, outboxRow } from '../backend/index.js';
import { startServer } from '../testing/index.js';
import { PATIENCE_MS, unique } from './helpers.mjs';

const warn = mock.method(console, 'warn', () => {});
const exporter = new InMemorySpanExporter();
const processor = new SimpleSpanProcessor({ exporter });
// The SDK may start after this call.
instrument(api);
api.context.setGlobalContextManager(new AsyncLocalStorageContextManager());
api.trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [processor] }));

const tracer = api.trace.getTracer('shop');
const spans = (wanted) => exporter.getFinishedSpans().filter(({ name }) => name === wanted);
const idOf = (span) => span.spanContext().spanId;
const parentOf = (span) => span.parentSpanContext?.spanId;
const failure = ({ status, attributes }) =>
  status.code === api.SpanStatusCode.ERROR ? attributes['error.type'] : null;

test('an outbox row has the context of its span, unless it has its own', () => {
  const [channel, own] = [unique('jobs'), `00-${'1'.repeat(32)}-${'2'.repeat(16)}-01`];
  const [caller, ...rows] = tracer.startActiveSpan('pay', (span) => [
    span,
    ...[null, own].map((traceparent) => outboxRow(channel, '', { traceparent })),
  ]);
  const [send] = spans(`send ${channel}`);
  assert.equal(parentOf(send), idOf(caller));
  assert.deepEqual(
    rows.map(([, , options]) => JSON.parse(options).traceparent.split('-')[2]),
    [idOf(send), '2'.repeat(16)],
  );
});

describe('with a server', { timeout: 2 * PATIENCE_MS }, () => {
  let server;
  before(async () => {
    server = await startServer();
  });
  after(() => server.stop());

  function workOnce(jobs, handler, options) {
    const stop = new AbortController();
    return server.relay.work(jobs, (task) => stop.abort() ?? handler(task), { ...options, stop: stop.signal });
  }
  const lease = async (jobs) => (await server.relay.request('POST', `/channels/${jobs}/leases?limit=10`)).data;

  test('publishMany has one span, which a message can replace with its own context', async () => {
    const [channel, traceparent] = [unique('jobs'), `00-${'1'.repeat(32)}-${'2'.repeat(16)}-01`];
    await server.relay.publishMany([{}, { traceparent }, {}].map((options) => ({ channel, data: '', ...options })));
    const [send, ...others] = spans('send');
    exporter.reset();
    assert.deepEqual([send.attributes['messaging.batch.message_count'], others], [3, []]);
    assert.deepEqual(
      (await lease(channel)).map((task) => task.traceparent.split('-')[2]),
      [idOf(send), '2'.repeat(16), idOf(send)],
    );
  });

  test('each attempt is a child of the publish', async () => {
    const jobs = unique('jobs');
    const [caller, { cursor }] = await tracer.startActiveSpan('sign up', async (span) => [
      span,
      await server.relay.publish(jobs, 'data', { name: 'welcome' }),
    ]);
    for (const error of [new Release(), new RangeError('no')]) await workOnce(jobs, () => Promise.reject(error));
    await workOnce(jobs, () => Promise.resolve().then(() => tracer.startSpan('query').end()));
    const [[send], attempts, [query]] = [`send ${jobs}`, `process ${jobs}`, 'query'].map(spans);
    assert.deepEqual(
      [send.kind, parentOf(send), parentOf(query)],
      [api.SpanKind.PRODUCER, idOf(caller), idOf(attempts[2])],
    );
    assert.deepEqual(send.attributes, {
      'messaging.system': 'wrs',
      'messaging.operation.name': 'send',
      'messaging.operation.type': 'send',
      'messaging.destination.name': jobs,
      'messaging.message.id': cursor,
      'messaging.wrs.name': 'welcome',
    });
    assert.equal(attempts[0].attributes['messaging.wrs.name'], 'welcome');
    for (const span of attempts) {
      assert.deepEqual(
        [span.kind, parentOf(span), span.links[0].context.spanId],
        [api.SpanKind.CONSUMER, idOf(send), idOf(send)],
      );
    }
    assert.deepEqual(
      attempts.map((span) => [span.attributes['messaging.wrs.attempt'], failure(span), span.events.length]),
      [
        [1, null, 0],
        [1, 'RangeError', 1],
        [2, null, 0],
      ],
    );
  });

  test('publishes that share a request keep their own traces', async () => {
    const jobs = unique('jobs');
    await Promise.all([1, 2, 3].map((data) => server.relay.publish(jobs, data)));
    const tasks = await lease(jobs);
    assert.deepEqual(
      [tasks.length, ...tasks.map(({ traceparent }) => traceparent.split('-')[2])],
      [3, ...spans(`send ${jobs}`).map(idOf)],
    );
  });

  test('a given context reaches the next task with its sampling decision', async () => {
    for (const flags of ['00', '01']) {
      const [first, second] = [unique('jobs'), unique('jobs')];
      await server.relay.publish(first, 'data', {
        traceparent: `00-${'1'.repeat(32)}-${'2'.repeat(16)}-${flags}`,
        tracestate: 'shop=1',
      });
      await workOnce(first, () => server.relay.publish([second], 'data'));
      const [{ traceparent, tracestate }] = await lease(second);
      assert.match(traceparent, new RegExp(`^00-1{32}-\\w{16}-${flags}$`));
      assert.deepEqual([tracestate, spans('send').length], ['shop=1', Number(flags)]);
    }
  });

  test('a task without a valid context starts a trace, and a cancellation fails it', async () => {
    const jobs = unique('jobs');
    await server.relay.publish(jobs, 'data', { traceparent: 'invalid' });
    await tracer.startActiveSpan('main', () =>
      workOnce(jobs, ({ cancelled }) => once(cancelled, 'abort'), { stopTimeout: 0 }),
    );
    assert.deepEqual(
      spans(`process ${jobs}`).map((span) => [parentOf(span), span.links, failure(span)]),
      [[undefined, [], 'cancelled']],
    );
  });

  test('a refused publish fails its span', async () => {
    await assert.rejects(server.relay.publish('unknown:1', 'data'));
    assert.deepEqual(spans('send unknown:1').map(failure), ['RelayError']);
  });

  for (const method of ['onStart', 'onEnd']) {
    test(`a span processor that throws in ${method} fails no task`, async (t) => {
      t.mock.method(processor, method, () => {
        throw new Error('broken');
      });
      warn.mock.resetCalls();
      const jobs = unique('jobs');
      const { cursor } = await server.relay.publish(jobs, 'data');
      await workOnce(jobs, () => {});
      assert.deepEqual([(await server.relay.task(jobs, cursor)).state, warn.mock.callCount()], ['succeeded', 2]);
    });
  }
});

test('instrument needs the whole API', () => {
  for (const wrong of [undefined, api.trace, tracer]) assert.throws(() => instrument(wrong), /import \* as api/);
});
