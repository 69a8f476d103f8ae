// Operating work queues with only the console: finding problems, tasks, groups and results, pausing, running tasks early, and schedules.

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { Relay } from '../../clients/js/backend/index.js';
import { eventually, isInSight, noSidewaysScroll, splitBadgeWords, startBrowser, visit, withoutChromium } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';
import { SETUP } from './setups.mjs';
import { PATIENCE_MS, SETTINGS, call, manage, sign } from './users.mjs';

const MARKUP = '<img src=x onerror="document.title=1"><b>&amp;</b>';
const ATTENTION = 'Queues that need attention';
const NAMESPACES = {
  jobs: { pattern: 'work-queue', queue: { attempts: 1, concurrency: 20, rate: '600/1m' } },
  kept: { pattern: 'work-queue', queue: { keep: '2d' } },
  fair: { pattern: 'work-queue', queue: { ordered: false, groupSize: 1000 } },
  small: { pattern: 'work-queue', queue: { bytes: '1MiB', groupSize: 1000 } },
  tenants: { pattern: 'work-queue', queue: { groupSize: 4 } },
};
const SCHEDULES = { leap: { queue: 'jobs:reports', cron: '0 3 29 2 *', timezone: 'Europe/Berlin', data: { report: MARKUP } } };

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);

describe('work queues in the console', { skip: withoutChromium || (SETUP === 'relays' && 'relays have no work queues') }, () => {
  let folder;
  let node;
  let browser;
  let relay;
  before(async () => {
    folder = mkdtempSync(join(tmpdir(), 'wrs-console-'));
    node = await startNode({ ...SETTINGS, WRS_DATA_DIR: folder, WRS_NAMESPACES: JSON.stringify(NAMESPACES), WRS_SCHEDULES: JSON.stringify(SCHEDULES) });
    browser = await startBrowser();
    relay = new Relay(node.origin, SETTINGS.WRS_AUTH_TOKEN);
    await soon(async () => (await call(node, 'GET', '/readyz')).status, 200);
  });
  after(async () => { await browser?.close(); await node?.stop(); rmSync(folder, { recursive: true }); });

  // Without the prefix of a proxy.
  const pathOf = (url) => decodeURIComponent(url.slice(node.origin.length).split('?')[0]);

  async function openConsole(t, view, allowed, width = 1280, timezoneId = 'UTC') {
    const { page, leave } = await visit(browser, node.origin, `/?auth=${SETTINGS.WRS_AUTH_TOKEN}`, { allowed, width, timezoneId });
    t.after(async () => { await page.unrouteAll({ behavior: 'ignoreErrors' }); await leave(); });
    page.setDefaultTimeout(PATIENCE_MS);
    // Views refresh every few seconds, and the tests would spend most of their time waiting for that.
    await page.evaluate(() => {
      const { setTimeout } = window;
      window.setTimeout = (run, ms) => setTimeout(run, Math.min(ms, 400));
    });
    const open = (view) => page.evaluate((view) => { location.hash = `#/${view}`; }, view);
    await open(view);
    return {
      page,
      open,
      cells: (table, title) => page.locator(`table[aria-label="${table}"] td[data-title="${title}"]`).allTextContents(),
      fact: (term) => page.locator(`.facts dt:text-is("${term}") + dd`).textContent(),
      totals: () => page.locator('[aria-label=Totals] strong').allTextContents(),
      counts: () => page.locator('.states .count').allTextContents(),
      legend: (chart) => page.locator(`.chart[aria-label="${chart}"] dd`).allTextContents(),
      text: (title) => page.getByRole('region', { name: title }).locator('.task-text').textContent(),
      async find(id) {
        await page.getByLabel('Task id').fill(id);
        await page.getByRole('button', { name: 'Find' }).click();
      },
      async change(button, action = button) {
        await page.getByRole('button', { name: button }).click();
        await page.getByRole('dialog').getByRole('button', { name: action }).click();
        await page.getByRole('dialog').waitFor({ state: 'detached' });
      },
      // Overwrites fields of the node's responses, for states that take minutes or a cluster to reach.
      pretend: (path, fields) => page.route(({ href }) => pathOf(href) === path, async (route) => {
        const json = await (await route.fetch()).json();
        for (const row of [json.data].flat()) Object.assign(row, fields(row));
        await route.fulfill({ json });
      }),
      async showsOnlyText() {
        assert.equal(await page.locator('#view img, #view b').count(), 0);
        assert.deepEqual(await splitBadgeWords(page), []);
        await page.setViewportSize({ width: 360, height: 740 });
        assert.ok(await noSidewaysScroll(page), `${page.url()} is wider than a phone`);
        await page.setViewportSize({ width, height: 900 });
      },
    };
  }

  // Starts a worker, and returns a function that stops it.
  function deploy(t, queue, handler) {
    const stopping = new AbortController();
    const stopped = relay.work(queue, handler, { stop: stopping.signal });
    const stop = () => { stopping.abort(); return stopped; };
    t.after(stop);
    return stop;
  }

  // Adds a task to a queue without ready ones, and leases it.
  async function start(queue, data, worker) {
    await relay.publish(queue, data);
    return (await manage(node, 'POST', `/channels/${queue}/leases?for=1h&worker=${encodeURIComponent(worker)}`))[0];
  }

  test('the first worker of a new queue adds no refusal', async (t) => {
    const queue = 'jobs:new';
    const stop = deploy(t, queue, () => {});
    await soon(async () => (await manage(node, 'GET', `/channels?search=${queue}`)).length, 1);
    await stop();
    await manage(node, 'DELETE', `/channels/${queue}`);
    const { page } = await openConsole(t, `refusals?channel=${queue}`);
    await page.getByText('No recent refusal matches these filters.').waitFor();
  });

  test("Django's id finds its task from any queue", async (t) => {
    const { cursor } = await relay.publish('jobs:imports', 'contacts');
    await relay.publish('jobs:django', 'other');
    t.after(() => Promise.all(['jobs:imports', 'jobs:django'].map((queue) => relay.deleteChannel(queue))));
    const { find, text } = await openConsole(t, 'channel?id=jobs:django', /status of 404/);
    await find(`"imports:${cursor}:Jx9QpL2mZak3Vb7c"`);
    assert.equal(await text('Data'), 'contacts');
  });

  async function finish(queue, data, ack) {
    const { cursor, lease } = await start(queue, data, MARKUP);
    await manage(node, 'POST', `/channels/${queue}/leases/${lease}/ack`, ack);
    return cursor;
  }

  for (const width of [1280, 360]) {
    test(`at ${width} pixels, an operator follows the overview to a hung task and cancels it`, async (t) => {
      const queue = `kept:ocr-${width}`;
      const hung = await start(queue, 'huge.pdf', MARKUP);
      await start(queue, 'small.pdf', 'w'.repeat(64));
      // The extension makes it the last in the server's list.
      await manage(node, 'POST', `/channels/${queue}/leases/${hung.lease}/extend?for=2h`);
      await relay.publish(queue, 'waiting.pdf');
      const { page, cells, fact, change, pretend, showsOnlyText } = await openConsole(t, 'overview', undefined, width);
      t.after(() => manage(node, 'DELETE', `/channels/${queue}`));
      const { startedAt } = await manage(node, 'GET', `/channels/${queue}/tasks/${hung.cursor}`);
      await page.evaluate((now) => { Date.now = () => now; }, startedAt + 600000);
      for (const path of ['/channels', `/channels/${queue}`]) await pretend(path, ({ stalledFor }) => ({ stalledFor: stalledFor > 0 ? 301000 : 299000 }));
      await soon(() => cells(ATTENTION, 'Queue'), [queue]);
      await page.getByRole('link', { name: 'no progress for 5 min' }).click();
      await page.getByText('A leased task may have hung.').waitFor();
      await soon(() => cells('Leased tasks', 'Worker'), [MARKUP, 'w'.repeat(64)]);
      assert.match((await cells('Leased tasks', 'Running for'))[0], /^10 min/);
      await showsOnlyText();

      await page.getByRole('button', { name: 'Cancel all leased tasks' }).click();
      assert.deepEqual(await page.getByRole('dialog').getByRole('button').allTextContents(), ['Go back', 'Cancel these tasks']);
      await page.getByRole('button', { name: 'Go back' }).click();
      await page.getByRole('link', { name: hung.cursor }).click();
      assert.deepEqual(await Promise.all(['State', 'Worker', 'Running for'].map(fact)), ['leased', MARKUP, '10 min']);
      await showsOnlyText();
      await change('Cancel');
      await soon(() => fact('State'), 'cancelled');
      assert.equal(await page.locator('#view button').count(), 0);
    });

    test(`at ${width} pixels, an operator finds a result and shares its address`, async (t) => {
      const queue = `kept:reports-${width}`;
      const result = JSON.stringify({ title: MARKUP, rows: 'x'.repeat(400) });
      const cursor = await finish(queue, 'sales', `{"result":${result}}`);
      await Promise.all(Array.from({ length: 25 }, () => relay.publish(queue, 'later')));
      await manage(node, 'POST', `/channels/${queue}/tasks/all/cancel?state=ready`);
      const { page, cells, text, find, showsOnlyText } = await openConsole(t, 'queues', /status of 404/, width);
      await page.getByRole('link', { name: queue }).click();
      await page.getByRole('button', { name: 'Finished last 2 d' }).click();
      await soon(() => page.locator('td[data-title=Finished] .badge').allTextContents(), Array(25).fill('cancelled'));
      assert.equal(await page.getByRole('button', { name: 'Cancel' }).count(), 0);
      await page.getByRole('button', { name: 'Next' }).click();
      await soon(() => cells('Finished tasks', 'Result'), [`${result.slice(0, 300)}…`]);
      await showsOnlyText();

      await find(MARKUP);
      await page.getByText("That is not a task's id.").waitFor();
      await showsOnlyText();
      await find('q8Zt1LmC-7');
      await page.getByText('it was never in this queue. This queue keeps finished tasks for up to 2 d.').waitFor();
      await find(` "${cursor}" `);
      assert.deepEqual([await text('Result'), await text('Data')], [result, 'sales']);
      await showsOnlyText();

      const colleague = await visit(browser, node.origin, `/${new URL(page.url()).hash}`, { width, allowed: /status of 401/ });
      t.after(colleague.leave);
      await colleague.page.getByLabel('API token').fill(SETTINGS.WRS_AUTH_TOKEN);
      await colleague.page.keyboard.press('Enter');
      await colleague.page.getByText(result).waitFor();
    });
  }

  test('results are shown as they were sent, and differ from missing and omitted ones', async (t) => {
    const results = ['null', '0', 'false', '""', '12345678901234567891', '{"result":[1.0,{"result":"},\\"\\\\"}],"2":[]}'];
    for (const result of results) await finish('kept:values', '{"result":1}', `{"result":${result}}`);
    const none = await finish('kept:values', 'result');
    const omitted = await finish('kept:values', 'large', JSON.stringify({ result: 'x'.repeat(16384) }));
    const { open, cells, text } = await openConsole(t, 'channel?id=kept:values&state=finished');
    await soon(() => cells('Finished tasks', 'Result'), [...results, '–', 'omitted'].reverse());
    for (const [id, explanation] of [[none, 'sent no result'], [omitted, 'was omitted']]) {
      await open(`task?queue=kept:values&id=${id}`);
      await soon(async () => (await text('Result')).includes(explanation), true);
    }
  });

  test('an operator finds a failing queue, reads the stack, pauses, retries the dead letters after a fix, and resumes', async (t) => {
    // The worker logs each failure.
    for (const method of ['warn', 'error']) t.mock.method(console, method, () => {});
    const sent = [];
    const stopBroken = deploy(t, 'jobs:mail', function renderInvoice({ data }) {
      if (data !== 'ada') throw new Error(`No template ${MARKUP}`, { cause: new RangeError('unknown locale') });
      sent.push(data);
    });
    const { page, open, cells, fact, totals, counts, legend, change, showsOnlyText } = await openConsole(t, 'overview');
    for (const name of ['ada', 'bob', 'eve']) await relay.publish('jobs:mail', name);
    await soon(async () => [await cells(ATTENTION, 'Queue'), await cells(ATTENTION, 'Problem')], [['jobs:mail'], ['2 dead letters']]);
    await showsOnlyText();

    await page.getByRole('link', { name: '2 dead letters' }).click();
    await soon(totals, ['3', '1', '2', '2']);
    await soon(() => Promise.all(['Workers', 'Concurrency', 'Rate'].map(fact)), ['1 waiting', '20', '600/1m']);
    assert.equal(await page.locator('.facts').getByText('Clients').count(), 0);
    await page.getByText('Stack trace').first().click();
    const stack = page.locator('.task-stack pre').first();
    for (const part of [MARKUP, 'renderInvoice', 'unknown locale']) assert.ok((await stack.textContent()).includes(part), part);
    const [{ failedAt }] = await manage(node, 'GET', '/channels/jobs:mail/dead');
    assert.match((await cells('Dead tasks', 'Task'))[0], new RegExp(`Failed .*${new Date(failedAt).toISOString().slice(11, 19)}`));

    await change('Pause');
    await page.getByText('This queue is paused.').waitFor();
    await relay.publish('jobs:mail', 'joe');
    await soon(counts, ['1', '0', '0', '0', '2']);
    for (let count = 0; count < 2; count++) await page.waitForResponse(/\/tasks\?state=dead/);
    assert.ok(await stack.isVisible(), 'a refresh leaves the stack open');
    await showsOnlyText();

    await stopBroken();
    await soon(() => fact('Workers'), 'none');
    deploy(t, 'jobs:mail', ({ data }) => { sent.push(data); });
    await soon(() => fact('Workers'), '1 waiting');
    await change('Retry all', 'Retry');
    await soon(() => legend('Backlog'), ['3', '0', '0']);
    await open('overview');
    await soon(() => cells(ATTENTION, 'Problem'), ['paused']);
    assert.deepEqual(sent, ['ada']);

    await page.getByRole('link', { name: 'jobs:mail' }).click();
    await soon(() => legend('Tasks per second'), ['0', '0', '0']);
    await change('Resume');
    await soon(totals, ['4', '4', '2', '2']);
    assert.deepEqual(sent, ['ada', 'joe', 'bob', 'eve']);
    const hasRisen = await page.locator('[aria-label="Tasks per second"] .line').evaluateAll((lines) => lines.map((line) => line.getBBox().height > 0));
    assert.deepEqual(hasRisen, [true, false, false], 'only the line of successes has risen');
    await open('overview');
    // The second request follows the display of the first response.
    for (let count = 0; count < 2; count++) await page.waitForResponse(/queues=true/);
    assert.ok(!await page.getByRole('region', { name: ATTENTION }).isVisible());
  });

  test('a queue that fails every task is flagged before it has a dead letter', async (t) => {
    for (const queue of ['kept:broken', 'kept:flaky', 'kept:broken']) {
      const { lease } = await start(queue, 'task', 'worker');
      await manage(node, 'POST', `/channels/${queue}/leases/${lease}/nack?delay=1h&error=unreachable`);
    }
    const { page, cells, pretend } = await openConsole(t, 'overview');
    t.after(() => Promise.all(['broken', 'flaky'].map((name) => manage(node, 'DELETE', `/channels/kept:${name}`))));
    for (const path of ['/channels', '/channels/kept:broken']) await pretend(path, ({ failingFor }) => ({ failingFor: failingFor > 0 ? 241000 : 239000 }));
    await soon(() => cells(ATTENTION, 'Queue'), ['kept:broken']);
    await page.getByRole('link', { name: 'failing for 4 min' }).click();
    await page.getByText('Every attempt has failed for 4 min.').waitFor();
    await soon(() => page.locator('table[aria-label="Delayed tasks"] .task-error').allTextContents(), ['unreachable', 'unreachable']);
  });

  test("the search for a group's finished tasks continues through empty pages, and is repeated only on request", async (t) => {
    for (const [data, group] of [['found', 'ada'], ['other', 'bob'], ['other', 'bob']]) {
      const { cursor } = await manage(node, 'POST', `/channels/kept:groups/messages?group=${group}`, data);
      await manage(node, 'POST', `/channels/kept:groups/tasks/${cursor}/cancel`);
    }
    const { page, open, cells } = await openConsole(t, 'queues');
    let requests = 0;
    // Each page examines one record here, and 16,384 on the server.
    await page.route(({ searchParams }) => searchParams.get('state') === 'finished', async (route) => {
      requests++;
      const url = new URL(route.request().url());
      url.searchParams.delete('group');
      url.searchParams.set('limit', '1');
      const json = await (await route.fetch({ url: url.href })).json();
      await route.fulfill({ json: { ...json, data: json.data.filter(({ group }) => group === 'ada') } });
    });
    await open('channel?id=kept:groups&state=finished&group=ada');
    await soon(() => cells('Finished tasks', 'Task'), ['found']);
    await page.evaluate(() => document.dispatchEvent(new Event('visibilitychange')));
    for (let count = 0; count < 3; count++) await page.waitForResponse((response) => pathOf(response.url()) === '/channels/kept:groups');
    assert.equal(requests, 3);
    await page.getByRole('button', { name: /^Finished/ }).click();
    await soon(() => requests, 6);
  });

  test("with a queue's own token, an operator replaces a task, runs it now and pauses", async (t) => {
    const { data: { id }, token } = await (await call(node, 'POST', '/channels', '{"pattern":"work-queue"}')).json();
    const { page, cells, fact, counts, change, showsOnlyText } = await openConsole(t, `channel?id=${id}&state=delayed`, /status of 40[134]/);
    t.after(() => manage(node, 'DELETE', `/channels/${id}?token=${token}`));
    assert.deepEqual(await Promise.all(['Workers', 'Concurrency', 'Rate'].map(fact)), ['none', 'no limit', 'no limit']);
    const paste = async (text) => { await page.getByLabel('Channel token', { exact: true }).fill(text); await page.keyboard.press('Enter'); };
    await paste(sign('ada'));
    await page.getByRole('region', { name: 'Channel token required' }).locator('.notice:not(:empty)').waitFor();
    assert.ok(!await page.getByRole('button', { name: 'Pause' }).isVisible());
    await paste(token);

    for (const data of ['draft', 'final']) {
      await page.getByRole('button', { name: 'Add a task' }).click();
      for (const [label, text] of [['Data', data], ['Group', 'g'], ['Delay', '1h']]) await page.getByRole('dialog').getByLabel(label).fill(text);
      await page.getByLabel('Replace').check();
      await page.keyboard.press('Enter');
      await soon(() => cells('Delayed tasks', 'Task'), [data]);
    }
    await showsOnlyText();
    await change('Run now');
    await soon(counts, ['1', '0', '0', '0', '0']);
    await manage(node, 'POST', `/channels/${id}/leases?for=1h&token=${token}`);
    await change(/^Pause$/);
    await page.getByRole('button', { name: 'Resume' }).waitFor();
    assert.equal(await fact('Workers'), 'busy with 1 task');

    // The address of a task does not carry the queue's token.
    await page.getByRole('button', { name: /^Leased/ }).click();
    await page.getByRole('table', { name: 'Leased tasks' }).getByRole('link').click();
    assert.equal(await fact('State'), 'leased');
    await page.reload();
    await paste(sign('ada'));
    await page.getByRole('region', { name: 'Channel token required' }).locator('.notice:not(:empty)').waitFor();
    await paste(token);
    await change('Cancel');
    await page.getByRole('region', { name: 'Task not found' }).getByText('This queue does not keep finished tasks.').waitFor();
  });

  test('schedules are listed with their next runs and their last tasks', async (t) => {
    const { cells, pretend, showsOnlyText } = await openConsole(t, 'queues');
    const row = async (...titles) => (await Promise.all(titles.map((title) => cells('Schedules', title)))).flat();
    await soon(() => row('Schedule', 'Queue', 'Cron', 'Last task due', 'Last task'), [`leap${JSON.stringify(SCHEDULES.leap.data)}`, 'jobs:reports', '0 3 29 2 *Europe/Berlin', '–', '–']);
    assert.match((await row('Next run'))[0], /^Feb 29, \d{4}, 02:00in \d/);
    await pretend('/schedules', () => ({ last: Date.UTC(2024, 1, 29, 2), lastState: 'dead' }));
    await soon(async () => /^Feb 29, 2024, 02:00\d+ d ago$/.test((await row('Last task due'))[0]), true);
    assert.deepEqual(await row('Last task'), ['dead']);
    await showsOnlyText();
  });

  test('an operator pages through stored schedules, finds one by a part of its name and deletes it', async (t) => {
    const names = Array.from({ length: 30 }, (_, index) => `digest-${index}`);
    await Promise.all(names.map((name) => relay.schedule(name, { queue: 'jobs:reports', cron: '0 3 29 2 *' })));
    t.after(() => Promise.all(names.map((name) => relay.unschedule(name))));
    const { page, cells, change, pretend, showsOnlyText } = await openConsole(t, 'queues');
    const card = page.getByRole('region', { name: 'Schedules' });
    await soon(async () => (await cells('Schedules', 'Source'))[0], 'file');
    assert.equal(await card.getByRole('button', { name: 'Delete schedule leap' }).count(), 0);
    const seen = await cells('Schedules', 'Schedule');
    for (let number = 2; seen.length <= names.length; number++) {
      assert.ok(await card.locator('tbody tr').count() <= 25);
      await card.getByRole('button', { name: 'Next' }).click();
      await card.getByText(`Page ${number}`).waitFor();
      seen.push(...await cells('Schedules', 'Schedule'));
    }
    assert.deepEqual(seen.slice(1).sort(), names.toSorted());
    await showsOnlyText();

    await relay.schedule('digest-8', { queue: 'jobs:invoices', cron: '0 3 29 2 *' });
    await page.getByLabel('Find a schedule').fill('VOICE');
    await soon(() => cells('Schedules', 'Schedule'), ['digest-8']);
    await pretend('/schedules', () => ({ disabled: true, next: null }));
    await page.getByLabel('Find a schedule').fill('gest-7');
    await soon(() => Promise.all(['Schedule', 'Source', 'Next run'].map((title) => cells('Schedules', title))), [['digest-7'], ['API'], ['disableduntil it is set again']]);
    await showsOnlyText();
    await page.unrouteAll({ behavior: 'wait' });
    await change('Delete');
    await page.getByText('No schedule matches this search.').waitFor();
    assert.equal(await relay.unschedule('digest-7'), false);
    await relay.schedule('digest-7', { queue: 'jobs:reports', cron: '0 3 29 2 *' });
    await soon(() => cells('Schedules', 'Schedule'), ['digest-7']);
  });

  test('the settings and hints of a queue depend on whether it is ordered', async (t) => {
    for (const queue of ['jobs:groups', 'fair:groups']) await relay.publish(queue, 'task');
    const { page, open, fact } = await openConsole(t, 'channel?id=jobs:groups&state=blocked');
    t.after(() => Promise.all(['jobs:groups', 'fair:groups'].map((queue) => relay.deleteChannel(queue))));
    const facts = () => Promise.all(['Groups', 'Group limit', 'Group size'].map(fact));
    await soon(facts, ['ordered', '1', 'no limit']);
    await page.getByText('These wait for earlier tasks of their group').waitFor();
    await open('channel?id=fair:groups&state=blocked');
    await soon(facts, ['unordered', 'no limit', '1,000']);
    await page.getByText('These wait for other tasks of their group').waitFor();
    await page.getByRole('button', { name: /^Ready/ }).click();
    await page.getByText('Their groups take turns').waitFor();
  });

  test('an operator adds a task for a time of their own zone, and pauses for a duration', async (t) => {
    const queue = 'jobs:timers';
    await relay.publish(queue, 'task');
    const { page, open, cells, showsOnlyText } = await openConsole(t, `channel?id=${queue}&state=delayed`, /status of 400/, 360, 'Asia/Tokyo');
    t.after(() => relay.deleteChannel(queue));
    const dialog = page.getByRole('dialog');
    const submit = async (label, text) => { await dialog.getByLabel(label).fill(text); await page.keyboard.press('Enter'); };
    const day = new Date(Date.now() + 100 * 86400000).toISOString().slice(0, 10);
    await page.getByRole('button', { name: 'Add a task' }).click();
    for (const [label, text] of [['Data', 'reminder'], ['Priority', '-5'], ['Due at', `${day}T09:30`]]) await dialog.getByLabel(label).fill(text);
    await submit('Delay', '1h');
    await dialog.locator('.notice:not(:empty)').waitFor();
    await submit('Delay', '');
    await soon(() => cells('Delayed tasks', 'Task'), ['reminderpriority -5']);
    assert.equal((await manage(node, 'GET', `/channels/${queue}/tasks?state=delayed`))[0].due, Date.parse(`${day}T09:30:00+09:00`));

    await page.getByRole('button', { name: 'Pause' }).click();
    await submit('Duration', '2h');
    await page.getByText(/workers get none until .*\d:\d\d, or until you resume it/).waitFor();
    await showsOnlyText();
    await open('overview');
    await soon(() => cells(ATTENTION, 'Problem'), ['paused, 2 h left']);
    await showsOnlyText();

    // A colleague pauses the queue for good while the dialog is open.
    await manage(node, 'POST', `/channels/${queue}/resume`);
    await open(`channel?id=${queue}`);
    await page.getByRole('button', { name: 'Pause' }).click();
    await manage(node, 'POST', `/channels/${queue}/pause`);
    await submit('Duration', '30s');
    await page.getByText(`Paused ${queue} until you resume it.`).waitFor();
  });

  test('an operator sees whose tasks fill a queue, and pauses, resumes and cancels that group', async (t) => {
    const queue = 'tenants:mail';
    const add = (group, query = '') => call(node, 'POST', `/channels/${queue}/messages?group=${group}${query}`, 'task');
    for (const query of ['', '', '&delay=36h', '', '']) await add('acme', query);
    for (const group of 'abcdef') await add(group);
    const { page, open, cells, counts, change, showsOnlyText } = await openConsole(t, `channel?id=${queue}&state=blocked`);
    t.after(() => relay.deleteChannel(queue));
    const first = (...titles) => Promise.all(titles.map(async (title) => (await cells('Groups', title))[0]));
    await soon(() => first('Group', 'Status', 'Ready', 'Blocked'), ['acme', 'full', '1', '3']);
    assert.match((await first('Size'))[0], /^[1-9][\d.]* (Ki)?B$/);
    await soon(async () => (await cells('Blocked tasks', 'Due')).map((text) => text.slice(-8)), ['–', 'in 1.5 d', '–']);
    assert.equal((await cells('Groups', 'Group')).length, 5);
    await page.getByRole('button', { name: 'Show more' }).click();
    await soon(async () => (await cells('Groups', 'Group')).length, 7);
    await soon(counts, ['7', '0', '3', '0', '0']);
    await showsOnlyText();

    await page.getByRole('button', { name: 'Show group acme' }).click();
    await soon(counts, ['1', '0', '3', '0', '0']);
    await change('Pause group acme', 'Pause');
    await soon(async () => [await counts(), await cells('Groups', 'Status')], [['0', '0', '4', '0', '0'], ['fullpaused']]);
    assert.equal((await manage(node, 'GET', `/channels/${queue}`)).paused, false);
    for (const view of ['overview', 'queues']) {
      await open(view);
      await page.getByRole('table', { name: view === 'queues' ? 'Queues' : ATTENTION, exact: true }).locator('tr', { hasText: queue }).getByText('1 paused group').waitFor();
    }
    await open(`channel?id=${queue}&state=blocked&group=acme`);
    await change('Resume group acme', 'Resume');
    await soon(counts, ['1', '0', '3', '0', '0']);

    const { lease } = (await manage(node, 'POST', `/channels/${queue}/leases?limit=7&for=1h`)).find(({ group }) => group === 'a');
    await add('a');
    await page.getByLabel('Only this group').fill('a');
    await page.getByRole('button', { name: 'Cancel group a', exact: true }).click();
    await soon(() => page.getByRole('dialog').locator('dd').allTextContents(), [queue, 'a', '1, and 1 leased']);
    await add('a');
    await page.getByRole('button', { name: 'Cancel these tasks' }).click();
    await page.getByText('Cancelled 1 task.').waitFor();
    await manage(node, 'POST', `/channels/${queue}/leases/${lease}/nack?delay=1h`);
    await page.getByRole('button', { name: 'Show all groups' }).click();
    await soon(counts, ['0', '1', '4', '6', '0']);
    await open(`refusals?channel=${queue}`);
    await soon(async () => /^group-full.*"acme"/.test(await cells('Refusals', 'Reason')), true);
  });

  const addToGroups = (queue, groups, data = 'task') => manage(node, 'POST', '/messages', JSON.stringify({ messages: groups.map((group) => ({ channels: [queue], data, group })) }));
  const numbered = (count) => Array.from({ length: count }, (_, index) => `g-${String(index).padStart(3, '0')}`);

  test('all paused groups are listed apart from the others, and found by a part of their name', async (t) => {
    const [queue, names] = ['jobs:paused', numbered(151)];
    await addToGroups(queue, ['running', 'g-150']);
    await Promise.all(names.map((group) => manage(node, 'POST', `/channels/${queue}/pause?group=${group}`)));
    const { page, cells, change, showsOnlyText } = await openConsole(t, `channel?id=${queue}`);
    t.after(() => relay.deleteChannel(queue));
    const card = page.getByRole('region', { name: 'Paused groups' });
    await card.getByText('Workers get no tasks of 151 groups.').waitFor();
    for (const start of [0, 10]) {
      if (start > 0) await card.getByRole('button', { name: 'Next' }).click();
      await soon(() => cells('Paused groups', 'Group'), names.slice(start, start + 10));
    }
    await page.getByLabel('Find a paused group').fill('G-15');
    await soon(() => cells('Paused groups', 'Group'), ['g-150']);
    await showsOnlyText();
    await page.getByLabel('Find a paused group').fill('149');
    await change('Resume group g-149', 'Resume');
    await card.getByText('No paused group matches this search.').waitFor();
    await card.getByText('Workers get no tasks of 150 groups.').waitFor();
  });

  test('a group that is full by bytes comes before 200 groups with more tasks', async (t) => {
    const queue = 'small:uploads';
    await addToGroups(queue, numbered(200).flatMap((group) => [group, group]));
    await addToGroups(queue, ['videos'], 'x'.repeat(600000));
    const { cells } = await openConsole(t, `channel?id=${queue}`);
    t.after(() => relay.deleteChannel(queue));
    assert.equal((await manage(node, 'GET', `/channels/${queue}/groups?group=videos`)).groups[0].full, true);
    await soon(async () => [(await cells('Groups', 'Group'))[0], await cells('Groups', 'Status')], ['videos', ['full', '–', '–', '–', '–']]);
  });

  test('the tasks stay in place while groups load, a typed group loses no click, and a part of a name is no group', async (t) => {
    const queue = 'tenants:layout';
    await addToGroups(queue, numbered(7).flatMap((group) => [group, group, group]));
    for (const { lease } of await manage(node, 'POST', `/channels/${queue}/leases?limit=7`)) await manage(node, 'POST', `/channels/${queue}/leases/${lease}/nack?dead=true`);
    await manage(node, 'POST', `/channels/${queue}/pause?group=g-006`);
    const { page, open, cells } = await openConsole(t, 'queues');
    t.after(() => relay.deleteChannel(queue));
    const [dialog, filter] = [page.getByRole('dialog'), page.getByLabel('Only this group')];
    const firstTaskIsInSight = () => isInSight(page, 'table[aria-label="Blocked tasks"] tbody tr');
    const groupsMayLoad = Promise.withResolvers();
    await page.route(({ pathname }) => pathname.endsWith('/groups'), (route) => groupsMayLoad.promise.then(() => route.continue()));
    await open(`channel?id=${queue}&state=blocked`);
    await soon(firstTaskIsInSight, true);
    const before = await filter.boundingBox();
    const hasMoved = async () => Math.abs((await filter.boundingBox()).y - before.y) > 2;
    groupsMayLoad.resolve();
    await soon(async () => [(await cells('Groups', 'Group')).length, await cells('Paused groups', 'Group')], [5, ['g-006']]);
    assert.deepEqual([await firstTaskIsInSight(), await hasMoved()], [true, false]);

    await page.getByRole('button', { name: /^Dead/ }).click();
    await page.getByRole('button', { name: 'Retry all' }).hover();
    // The press of the button comes before the delay for typing has passed.
    await filter.focus();
    await page.evaluate(() => window.addEventListener('pointerdown', () => {
      document.activeElement.value = 'g-003';
      document.activeElement.dispatchEvent(new Event('input', { bubbles: true }));
    }, { once: true }));
    await page.mouse.down();
    await page.waitForResponse(/\/tasks\?state=dead/);
    await page.mouse.up();
    await soon(() => dialog.locator('dd').allTextContents(), [queue, 'g-003', '1']);
    await dialog.getByRole('button', { name: 'Go back' }).click();

    await filter.fill('g-00');
    await page.getByText('No such group has unfinished tasks').waitFor();
    assert.deepEqual([await isInSight(page, '.tasks .notice.warn'), await page.getByRole('button', { name: /^Pause group/ }).count()], [true, 0]);
  });

  test('while the groups of an older release are counted, a bulk action needs consent to include uncounted tasks', async (t) => {
    const queue = 'jobs:mixed';
    await relay.publish(queue, 'task', { group: 'acme' });
    const { page, open, cells, counts } = await openConsole(t, 'queues');
    t.after(() => relay.deleteChannel(queue));
    await page.route(({ pathname }) => pathname.endsWith('/groups'), (route) => route.fulfill({ json: { data: { groups: [], complete: false } } }));
    await open(`channel?id=${queue}`);
    await soon(async () => [await counts(), await cells('Ready tasks', 'Task')], [['1', '0', '0', '0', '0'], ['task']]);
    await page.getByLabel('Only this group').fill('acme');
    await page.getByText('The tasks of an older release are still being counted').waitFor();
    await soon(counts, Array(5).fill('–'));

    await page.getByRole('button', { name: 'Cancel all ready tasks of group acme' }).click();
    const consent = page.getByLabel('Include tasks that are not counted here');
    await consent.waitFor();
    await page.getByRole('button', { name: 'Cancel these tasks' }).click();
    assert.equal((await manage(node, 'GET', `/channels/${queue}`)).ready, 1);
    await consent.check();
    await page.getByRole('button', { name: 'Cancel these tasks' }).click();
    await page.getByText('Cancelled 1 task.').waitFor();
  });

  test('old tasks without workers are a problem, and unknown values are not shown as zero', async (t) => {
    for (const queue of ['jobs:busy', 'jobs:busy', 'jobs:fresh', 'jobs:stuck']) await relay.publish(queue, 'task');
    await manage(node, 'POST', '/channels/jobs:busy/leases?for=1h');
    const { page, open, cells, fact, totals, legend, pretend, showsOnlyText } = await openConsole(t, 'overview');
    t.after(() => Promise.all(['busy', 'fresh', 'stuck'].map((name) => manage(node, 'DELETE', `/channels/jobs:${name}`))));
    let fields = ({ name, ready }) => ready && { oldestReadyAge: name === 'jobs:fresh' ? 59000 : 61000 };
    for (const path of ['/channels', '/channels/jobs:stuck']) await pretend(path, (queue) => fields(queue));
    await soon(async () => [await cells(ATTENTION, 'Queue'), await cells(ATTENTION, 'Problem')], [['jobs:stuck'], ['no workers']]);
    await page.getByRole('link', { name: 'jobs:stuck' }).click();
    await page.getByText('this queue has no workers').waitFor();

    fields = () => ({ paused: null, waitingWorkers: null, totals: null, ready: null, delayed: null, blocked: null, leased: null, dead: null, oldestReadyAge: null });
    await page.getByText('The storage is unavailable').waitFor();
    assert.deepEqual(new Set([await fact('Workers'), ...await totals(), ...await legend('Tasks per second'), ...await legend('Backlog')]), new Set('–'));
    assert.ok(!await page.getByRole('button', { name: 'Pause' }).isVisible());
    await open('overview');
    await page.getByText(/The state of \d+ queues is unknown/).waitFor();
    await showsOnlyText();
  });

  test('the overview checks more than one page of queues, and counts the problems that it does not show', async (t) => {
    const ids = [];
    await Promise.all(Array.from({ length: 77 }, async (_, lane) => {
      for (let index = 0; index < 13; index++) ids.push((await manage(node, 'PUT', `/channels/many:${lane}-${index}`, '{"pattern":"work-queue"}')).id);
    }));
    // Pages are sorted by id, so the last of these 1,001 queues is not on the first one.
    const [last, ...first] = [ids.sort().at(-1), ...ids.slice(0, 11)];
    for (const id of [last, ...first]) await manage(node, 'POST', `/channels/${id}/pause`);
    const { page, cells, showsOnlyText } = await openConsole(t, 'overview');
    await page.getByText('These are the 10 most urgent of 12.', { exact: true }).waitFor();
    assert.deepEqual(await cells(ATTENTION, 'Problem'), Array(10).fill('paused'));
    await showsOnlyText();
    for (const id of first) await manage(node, 'POST', `/channels/${id}/resume`);
    await soon(() => cells(ATTENTION, 'Queue'), [(await manage(node, 'GET', `/channels/${last}`)).name]);
  });
});
