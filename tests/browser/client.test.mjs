// The test client at /client: each pattern at work, what goes wrong, and who uses no mouse.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { eventually, noSidewaysScroll, startBrowser, visit, withoutChromium } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';
import { SETUP } from './setups.mjs';

const card = (page, letter) => page.getByRole('article', { name: `Client ${letter}`, exact: true });
const words = (page, letter, way = 'in') => card(page, letter).locator(`.log .${way} .words`);
const counts = (page) => page.locator('#spread .count').allTextContents();

async function create(page, pattern, clients) {
  await page.selectOption('#pattern', pattern);
  await page.getByRole('button', { name: 'Create channel' }).click();
  await eventually(() => page.locator('.card[data-state=open]').count(), clients);
}

async function send(page, letter, text) {
  await card(page, letter).getByLabel('Message', { exact: true }).fill(text);
  await card(page, letter).locator('.send').click();
}

describe('test client', { skip: withoutChromium }, () => {
  let node;
  let browser;
  before(async () => { [node, browser] = await Promise.all([startNode(), startBrowser()]); });
  after(async () => { await browser?.close(); await node?.stop(); });

  test('echo brings a text back and shows its round trip', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client');
    await create(page, 'echo', 1);
    assert.match(await page.textContent('#channel-id'), /^[0-9A-F]{4}-[0-9A-F]{4}$/);
    await send(page, 'A', 'grüße');
    await eventually(() => words(page, 'A').allTextContents(), ['grüße']);
    assert.match(await card(page, 'A').locator('.log .in .trip-time').textContent(), /^[\d.]+ ms$/);
    assert.match(await card(page, 'A').locator('.counters .received').textContent(), /^1 · 7 B$/);
    await leave();
  });

  test('a channel can be created with a name, once', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client');
    await page.getByLabel('Name', { exact: true }).fill('demo:a+b');
    await create(page, 'pub-sub', 3);
    assert.equal(await page.textContent('#channel-id'), 'demo:a+b');
    await card(page, 'A').getByLabel('Echo').uncheck();
    await eventually(() => page.locator('.card[data-state=open]').count(), 3);
    await card(page, 'A').locator('.kind').selectOption('hex');
    await send(page, 'A', '00 ff 7e');
    await eventually(() => words(page, 'B').allTextContents(), ['00 ff 7e']);
    await send(page, 'B', 'text');
    await eventually(() => words(page, 'A').allTextContents(), ['text']);
    await page.getByRole('button', { name: 'Create channel' }).click();
    await page.getByText('demo:a+b exists already.').waitFor();
    await leave();
  });

  test('binary goes and comes as binary, typed as hex or from a file', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client');
    await create(page, 'echo', 1);
    await card(page, 'A').locator('.kind').selectOption('hex');
    await send(page, 'A', '00 ff 7e');
    await eventually(() => words(page, 'A').allTextContents(), ['00 ff 7e']);
    assert.equal(await card(page, 'A').locator('.log .in .meta').first().textContent(), 'binary · 3 B');
    await send(page, 'A', '00 f');
    await eventually(() => words(page, 'A', 'bad').count(), 1);
    await card(page, 'A').locator('.kind').selectOption('file');
    await card(page, 'A').locator('.file').setInputFiles({ name: 'x.bin', mimeType: 'application/octet-stream', buffer: Buffer.from([1, 2]) });
    await card(page, 'A').locator('.send').click();
    await eventually(() => words(page, 'A').allTextContents(), ['00 ff 7e', '01 02']);
    await leave();
  });

  test('pub-sub reaches all, and a client that wants no echo gets none', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client');
    await create(page, 'pub-sub', 3);
    await send(page, 'A', 'one');
    await eventually(() => counts(page), ['1', '1', '1']);
    await card(page, 'A').getByLabel('Echo').uncheck();
    await eventually(() => page.locator('.card[data-state=open]').count(), 3);
    await send(page, 'A', 'two');
    await eventually(() => counts(page), ['1', '2', '2']);
    await leave();
  });

  test('with a history all ways hear the same, and who was cut off misses nothing', async () => {
    const { page, asked, leave } = await visit(browser, node.origin, '/client#ways');
    assert.ok(await page.locator('#history').isChecked());
    await create(page, 'pub-sub', 3);
    const ways = await page.locator('.card .by').evaluateAll((found) => found.map((way) => way.value));
    assert.deepEqual(ways, ['socket', 'events', 'polls']);
    const heard = [];
    const everybodyHeard = async () => {
      for (const letter of 'ABC') await eventually(() => words(page, letter).allTextContents(), heard);
    };
    for (const letter of 'ABC') {
      heard.push(`from ${letter}: <b>grüße</b>\r\n "x"`);
      await card(page, letter).locator('.body').evaluate((field, text) => { field.value = text; }, heard.at(-1));
      // A field of a page has line feeds only.
      heard.push(heard.pop().replace('\r', ''));
      await card(page, letter).locator('.send').click();
      await everybodyHeard();
    }
    await card(page, 'B').locator('.kind').selectOption('hex');
    await send(page, 'B', '00 0a ff');
    heard.push('00 0a ff');
    await everybodyHeard();
    for (const [n, letter] of [...'ABC'].entries()) {
      const [other] = [...'ABC'].filter((one) => one !== letter && one !== 'B');
      await card(page, letter).getByRole('button', { name: 'Disconnect' }).click();
      await send(page, other, `missed ${n}`);
      await send(page, other, `missed ${n} too`);
      heard.push(`missed ${n}`, `missed ${n} too`);
      await eventually(() => words(page, other).count(), heard.length);
      assert.equal(await words(page, letter).count(), heard.length - 2);
      await card(page, letter).getByRole('button', { name: 'Connect', exact: true }).click();
      await everybodyHeard();
      assert.match((await words(page, letter, 'info').allTextContents()).at(-1), /resumed with no messages missed/);
    }
    const token = await page.textContent('#channel-token');
    assert.deepEqual(asked.filter((url) => url.includes(token)), []);
    await leave();
  });

  test('a tab that nobody sees leaves the connections for plain requests to others', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client#ways');
    await create(page, 'pub-sub', 3);
    const look = (hidden) => page.evaluate((value) => {
      Object.defineProperty(document, 'hidden', { value, configurable: true });
      document.dispatchEvent(new Event('visibilitychange'));
    }, hidden);
    await look(true);
    await eventually(() => page.locator('.card').evaluateAll((found) => found.map((one) => one.dataset.state)), ['open', 'idle', 'idle']);
    await send(page, 'A', 'unseen');
    await look(false);
    for (const letter of 'ABC') await eventually(() => words(page, letter).allTextContents(), ['unseen']);
    await leave();
  });

  test('a client without a WebSocket asks, works and answers', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client');
    await create(page, 'fan-in-out', 3);
    await card(page, 'B').locator('.by').selectOption('events');
    await card(page, 'C').locator('.remove').click();
    await eventually(() => page.locator('.card[data-state=open]').count(), 2);
    await send(page, 'A', 'who works?');
    await eventually(async () => (await words(page, 'A').allTextContents()).map((text) => JSON.parse(text).body), ['from B: who works?']);
    await card(page, 'A').locator('.pull').check();
    await card(page, 'B').locator('.pull').uncheck();
    await eventually(() => page.locator('.card[data-state=open]').count(), 2);
    await eventually(() => page.textContent('#channel-clients'), '1');
    // A replies without further setup, and B gets none of its own requests.
    for (const question of ['one', 'two']) await send(page, 'B', question);
    const replies = async () => (await words(page, 'B').allTextContents()).map((text) => JSON.parse(text)).filter(({ type }) => type === 'reply');
    await eventually(async () => (await replies()).map(({ body }) => body.slice(0, 7)).sort(), ['from A:', 'from A:']);

    await create(page, 'push-pull', 3);
    await card(page, 'B').locator('.remove').click();
    await card(page, 'C').locator('.by').selectOption('polls');
    await eventually(() => page.textContent('#channel-clients'), '2');
    await send(page, 'A', 'for whoever asks');
    await eventually(() => words(page, 'C').allTextContents(), ['for whoever asks']);
    // A worker over HTTP would get its own jobs.
    assert.ok(await card(page, 'C').getByText('To send from here, clear “Accept work”.').isVisible());
    assert.ok(await card(page, 'C').locator('.ten').isDisabled());
    await card(page, 'C').locator('.body').press('Enter');
    await send(page, 'A', 'next');
    await eventually(() => words(page, 'C').allTextContents(), ['for whoever asks', 'next']);
    assert.equal(await words(page, 'C', 'out').count(), 0);
    await leave();
  });

  test('push-pull shares the work evenly, and the bars show it', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client', { allowed: /status of 503/ });
    await create(page, 'push-pull', 3);
    await card(page, 'A').getByRole('button', { name: 'Send 10' }).click();
    await eventually(() => counts(page), ['0', '5', '5']);
    await page.getByRole('button', { name: 'Add client' }).click();
    await eventually(() => page.locator('.card[data-state=open]').count(), 4);
    await page.getByRole('button', { name: 'Clear' }).click();
    for (let n = 0; n < 3; n += 1) await card(page, 'A').getByRole('button', { name: 'Send 10' }).click();
    await eventually(() => counts(page), ['0', '10', '10', '10']);
    const widths = await page.locator('#spread .fill').evaluateAll((bars) => bars.map((bar) => bar.style.width));
    assert.deepEqual(widths, ['0%', '100%', '100%', '100%']);
    await page.getByRole('button', { name: 'Disconnect all' }).click();
    await eventually(() => page.textContent('#channel-clients'), '0');
    // Over a WebSocket, the producer would get its own job back.
    await card(page, 'A').locator('.by').selectOption('events');
    await card(page, 'A').getByRole('button', { name: 'Connect', exact: true }).click();
    await send(page, 'A', 'a job');
    await card(page, 'A').getByText('no other client is connected to receive the message').waitFor();
    await leave();
  });

  test('a channel that never expires, or has expired, has no countdown', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client', { allowed: /WebSocket connection|status of (404|426)/ });
    const expiry = () => page.locator('div:has(> #channel-countdown) > *').allTextContents();
    await page.fill('#timeout', '-1');
    await create(page, 'echo', 1);
    assert.deepEqual(await expiry(), ['Expires', 'never']);
    await page.fill('#timeout', '1s');
    await page.getByRole('button', { name: 'Create channel' }).click();
    await eventually(expiry, ['Status', 'no longer exists']);
    await leave();
  });

  test('without a data directory, a work queue is refused with the way to one', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client', { allowed: /status of 409/ });
    await create(page, 'work-queue', 0);
    await page.locator('#notice', { hasText: 'Run "wrs init"' }).waitFor();
    await leave();
  });

  test('req-repl: all others answer the one that asked, by themselves or by hand', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client');
    await create(page, 'req-repl', 3);
    await send(page, 'A', 'who is there?');
    await eventually(async () => (await words(page, 'A').allTextContents()).map((text) => JSON.parse(text).body).sort(),
      ['from B: who is there?', 'from C: who is there?']);
    assert.equal(await card(page, 'A').locator('.log .in .trip-time').count(), 2);
    await send(page, 'B', 'and you?');
    await eventually(() => words(page, 'A').count(), 3);
    await card(page, 'A').getByRole('button', { name: 'Reply' }).click();
    await eventually(async () => (await words(page, 'B').allTextContents()).filter((text) => text.includes('from A: and you?')).length, 1);
    await leave();
  });

  test('fan-in-out: each request goes to one worker in turn and comes back', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client');
    await create(page, 'fan-in-out', 3);
    await card(page, 'A').getByRole('button', { name: 'Send 10' }).click();
    await eventually(() => counts(page), ['0', '5', '5']);
    await eventually(() => card(page, 'A').locator('.log .in .trip-time').count(), 10);
    await card(page, 'A').locator('.kind').selectOption('text');
    await send(page, 'A', 'no envelope');
    await eventually(async () => (await words(page, 'A', 'bad').allTextContents()).map((text) => JSON.parse(text).code), ['malformed']);
    await leave();
  });

  test('a deleted channel shows its close code and what it means', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client', { allowed: /WebSocket connection|status of 404/ });
    await create(page, 'pub-sub', 3);
    await page.getByRole('button', { name: 'Delete channel' }).click();
    await page.getByRole('button', { name: 'Cancel' }).click();
    assert.equal(await page.locator('.card[data-state=open]').count(), 3);
    await page.getByRole('button', { name: 'Delete channel' }).click();
    await page.getByRole('button', { name: 'Delete', exact: true }).click();
    await eventually(() => page.locator('.status').allTextContents(), Array(3).fill('closed 4404: channel deleted'));
    await card(page, 'A').getByRole('button', { name: 'Connect', exact: true }).click();
    await eventually(() => words(page, 'A', 'bad').last().textContent(), 'refused: channel not found');
    await leave();
  });

  test('a refused client is told why', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client', { allowed: /WebSocket connection|status of (401|426)/ });
    await page.fill('#client-limit', '2');
    await create(page, 'pub-sub', 2);
    await page.getByRole('button', { name: 'Add client' }).click();
    await eventually(() => words(page, 'C', 'bad').allTextContents(), ['refused: the channel is full (2)']);
    const id = await page.textContent('#channel-id');
    await page.fill('#join-id', id);
    await page.fill('#join-token', 'wrong');
    await page.getByRole('button', { name: 'Join channel' }).click();
    await page.locator('#notice.bad', { hasText: /^401: The token is not valid/ }).waitFor();
    await leave();
  });

  test('what the node finds wrong with a new channel is shown', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client', { allowed: /status of 400/ });
    await page.fill('#timeout', '5');
    await page.getByRole('button', { name: 'Create channel' }).click();
    await page.locator('#notice.bad', { hasText: 'The timeout needs a unit' }).waitFor();
    await page.fill('#timeout', '9007199254740994d');
    await page.getByRole('button', { name: 'Create channel' }).click();
    await eventually(async () => /^400: .*timeout/.test(await page.textContent('#notice')), true);
    await leave();
  });

  test('a link opens a channel, and its token appears in no address', async () => {
    const { id, token } = await node.create('echo');
    const { page, asked, leave } = await visit(browser, node.origin, `/client#id=${id}&token=${token}`);
    await eventually(() => page.locator('.card[data-state=open]').count(), 1);
    assert.equal(page.url(), `${node.origin}/client`);
    // Firefox does not report WebSockets to the test.
    assert.ok(SETUP === 'firefox' || asked.some((url) => /^wss?:/.test(url) && url.includes(id)));
    assert.deepEqual(asked.filter((url) => url.replace(/#.*/, '').includes(token)), []);
    await leave();
  });

  test('a message is ten key strokes away, and what the page says of it is in sight', async () => {
    for (const [width, height] of [[1280, 900], [390, 740]]) {
      const { page, leave } = await visit(browser, node.origin, '/client', { width, height });
      // Past the header to the name, which is optional; Enter creates, and the cursor is where the message goes.
      for (const key of ['Tab', 'Enter', 'Tab', 'Enter']) await page.keyboard.press(key);
      await eventually(() => page.evaluate(() => document.activeElement.id), 'body-A');
      const isCovered = () => page.evaluate(() => {
        const { top, bottom } = document.getElementById('notice').getBoundingClientRect();
        return top < document.querySelector('.top').getBoundingClientRect().bottom || bottom > innerHeight;
      });
      await eventually(isCovered, false);
      await eventually(async () => (await page.locator('.card[data-state=open]').count()) > 0, true);
      for (const key of ['h', 'i', 'Enter']) await page.keyboard.press(key);
      await eventually(async () => (await words(page, 'A').allTextContents()).concat(await words(page, 'A', 'out').allTextContents()).includes('hi'), true);
      await leave();
    }
  });

  test('the tokens of its channels stay in this browser until they are forgotten', async () => {
    // The page may poll a channel just after the test has deleted it.
    const { page, leave } = await visit(browser, node.origin, '/client', { allowed: /status of 404/ });
    await create(page, 'echo', 1);
    const first = await page.textContent('#channel-id');
    await create(page, 'pub-sub', 3);
    const second = await page.textContent('#channel-id');
    await page.reload();
    const kept = () => page.locator('#kept-channels .again').allTextContents();
    assert.deepEqual(await kept(), [`${second} pub-sub`, `${first} echo`]);
    await page.getByRole('button', { name: `${first} echo`, exact: true }).click();
    await send(page, 'A', 'still mine');
    await eventually(() => words(page, 'A').allTextContents(), ['still mine']);
    await page.locator('#delete').click();
    await page.getByRole('button', { name: 'Delete', exact: true }).click();
    await eventually(kept, [`${second} pub-sub`]);
    await page.getByRole('button', { name: 'Forget all' }).click();
    await page.reload();
    assert.equal(await page.locator('#kept').isVisible(), false);
    await leave();
  });

  test('a link to listen only lets nobody send', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client', { permissions: ['clipboard-read', 'clipboard-write'] });
    await create(page, 'pub-sub', 3);
    await page.getByRole('button', { name: 'Copy receive-only link' }).click();
    await eventually(() => page.evaluate(() => navigator.clipboard.readText().then((text) => /#id=.*&token=/.test(text))), true);
    const link = new URL(await page.evaluate(() => navigator.clipboard.readText()));
    const other = await visit(browser, node.origin, `/client${link.hash}`);
    await eventually(() => other.page.locator('.card[data-state=open]').count(), 1);
    for (const control of ['.composer', '#copy-listener', '#delete']) {
      assert.deepEqual([await page.isVisible(control), await other.page.isVisible(control)], [true, false], control);
    }
    await send(page, 'A', 'yes');
    await eventually(async () => (await words(other.page, 'A').allTextContents()).at(-1), 'yes');
    await other.leave();
    await leave();
  });

  test('a hostile message is text', async () => {
    const hostile = '<img src=x onerror="window.harmed=1"><script>window.harmed=1</script><b>bold</b>';
    const { page, leave } = await visit(browser, node.origin, '/client');
    await create(page, 'pub-sub', 3);
    await send(page, 'A', hostile);
    await eventually(() => words(page, 'B').allTextContents(), [hostile]);
    assert.equal(await page.locator('.log :is(img, script, b)').count(), 0);
    assert.equal(await page.evaluate(() => window.harmed), undefined);
    await leave();
  });

  test('a hostile link is text too, and reaches no other resource', async () => {
    const id = encodeURIComponent('../cluster?<img src=x onerror=alert(1)>');
    const { page, asked, leave } = await visit(browser, node.origin, `/client#id=${id}&token=x`);
    await page.locator('#notice', { hasText: 'must be one path segment' }).waitFor();
    assert.equal(await page.locator('main img').count(), 0);
    assert.deepEqual(asked.filter((url) => /^\/(cluster|channels)/.test(new URL(url).pathname)), []);
    await leave();
  });

  test('the log keeps its last five hundred lines', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client');
    await create(page, 'echo', 1);
    for (let n = 0; n < 30; n += 1) await card(page, 'A').getByRole('button', { name: 'Send 10' }).click();
    await eventually(async () => (await card(page, 'A').locator('.received').textContent()).split(' ')[0], '300');
    await eventually(() => card(page, 'A').locator('.log li').count(), 500);
    assert.equal(await words(page, 'A').last().textContent(), 'hello from A 10');
    await leave();
  });

  test('everything can be done with the keyboard, and nothing holds it', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client');
    const press = async (key, times = 1) => { for (let n = 0; n < times; n += 1) await page.keyboard.press(key); };
    const focused = () => page.evaluate(() => document.activeElement.id || document.activeElement.className || document.activeElement.tagName);
    const tabTo = async (name) => {
      for (let n = 0; n < 60; n += 1) {
        await press('Tab');
        if (await focused() === name) return;
      }
      assert.fail(`Tab does not reach ${name}`);
    };
    await press('Tab');
    assert.equal(await focused(), 'skip');
    await press('Enter');
    assert.equal(await focused(), 'main');
    await tabTo('pattern');
    await page.keyboard.type('echo');
    assert.equal(await page.inputValue('#pattern'), 'echo');
    await tabTo('timeout');
    await page.keyboard.type('10m');
    await press('Enter');
    await eventually(() => page.locator('.card[data-state=open]').count(), 1);
    await eventually(async () => /^00:(10:00|09:5\d)$/.test(await page.textContent('#channel-countdown')), true);
    await press('Shift+Tab');
    await tabTo('body-A');
    const outline = await page.evaluate(() => getComputedStyle(document.activeElement).outlineStyle);
    assert.notEqual(outline, 'none', 'what has the focus shows it');
    await press('Control+a');
    await page.keyboard.type('by hand');
    await press('Enter');
    await eventually(() => words(page, 'A').allTextContents(), ['by hand']);
    await tabTo('log');
    // From the last stop, Shift+Tab walks all the way back.
    for (let n = 0; n < 60 && await focused() !== 'skip'; n += 1) await press('Shift+Tab');
    assert.equal(await focused(), 'skip');
    await page.locator('#delete').focus();
    await press('Enter');
    assert.ok(await page.locator('#sure').isVisible());
    await press('Escape');
    assert.equal(await page.locator('#sure').isVisible(), false);
    assert.equal(await focused(), 'delete');
    // Tab leaves the page. This comes last, because Firefox's toolbar then gets the keys.
    await page.locator('.card .log').focus();
    await press('Tab');
    assert.ok(await focused() !== 'log' || !await page.evaluate(() => document.hasFocus()));
    await leave();
  });

  test('each control has a name, and the messages are announced', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client');
    await create(page, 'fan-in-out', 3);
    const nameless = await page.$$eval('button, input, select, textarea, a', (found) => found
      .filter((one) => one.checkVisibility() && !(one.ariaLabel || one.textContent.trim() || one.labels?.length))
      .map((one) => one.outerHTML));
    assert.deepEqual(nameless, []);
    const ids = await page.$$eval('[id]', (found) => found.map((one) => one.id));
    assert.equal(new Set(ids).size, ids.length, 'an id is given twice');
    assert.equal(await page.getByRole('log').count(), 3);
    assert.equal(await page.getByRole('log').first().getAttribute('aria-live'), 'polite');
    await leave();
  });

  test('on a phone nothing scrolls sideways while the channel is in use', async () => {
    const { page, leave } = await visit(browser, node.origin, '/client', { width: 360, height: 740 });
    await create(page, 'req-repl', 3);
    await send(page, 'A', 'w'.repeat(300));
    await eventually(() => words(page, 'A').count(), 2);
    assert.ok(await noSidewaysScroll(page));
    await leave();
  });

  test('where the node asks for an API token, the page does and uses it', async () => {
    const guarded = await startNode({ WRS_AUTH: 'true', WRS_AUTH_TOKEN: 'sesame', WRS_AUTH_RESOURCES: '*:/channels' });
    try {
      const { page, asked, leave } = await visit(browser, guarded.origin, '/client', { allowed: /status of 401/ });
      assert.ok(await page.locator('#api-token').isVisible());
      await page.getByRole('button', { name: 'Try without it' }).click();
      await page.selectOption('#pattern', 'echo');
      await page.getByRole('button', { name: 'Create channel' }).click();
      await eventually(async () => (await page.textContent('#notice')).slice(0, 4), '401:');
      assert.match(await page.textContent('#notice'), /Sign in with the API token first/);
      await page.fill('#api-token', 'sesame');
      await page.keyboard.press('Enter');
      await page.getByText('Signed in with the API token.').waitFor();
      await create(page, 'echo', 1);
      await send(page, 'A', 'open');
      await eventually(() => words(page, 'A').allTextContents(), ['open']);
      await page.selectOption('#pattern', 'pub-sub');
      await page.locator('#history').check();
      await create(page, 'pub-sub', 3);
      await send(page, 'B', 'open too');
      for (const letter of 'ABC') await eventually(() => words(page, letter).allTextContents(), ['open too']);
      assert.deepEqual(asked.filter((url) => url.includes('sesame')), []);
      await leave();
    } finally {
      await guarded.stop();
    }
  });
});
