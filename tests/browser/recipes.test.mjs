// Follows the chat guide and then examples/recipes with FastAPI, and uses the result in Chromium.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { compileScript, parse } from 'vue/compiler-sfc';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { followChat } from './guides.mjs';
import { ROOT, createProject } from './installed.mjs';
import { FILE, Reader } from './reader.mjs';
import { section, snippets } from './snippets.mjs';
import { PATIENCE_MS } from './users.mjs';

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);

const PAGES = {
  react: `import { StrictMode } from 'react';
    import { createRoot } from 'react-dom/client';
    import App from './web/src/App';
    createRoot(document.getElementById('root')).render(<StrictMode><App /></StrictMode>);`,
  vue: `import { createApp, h, ref } from 'vue';
    import Messages from './Messages.js';
    const room = ref('one');
    const app = createApp(() => h(Messages, { room: room.value }));
    Object.assign(globalThis, { app, room });
    app.mount('#root');`,
};

// Stands in for Vite, which serves the page and the backend on one origin.
const STATIC_FILES = `
from fastapi.staticfiles import StaticFiles
app.mount("/", StaticFiles(directory="public"))`;

describe('the recipes', { skip: withoutChromium }, () => {
  let project;
  let reader;
  let browser;
  let origin;
  // Two tabs of Ada and one of Bob, which all tests share.
  let [ada, otherTab, bob] = [];
  const problems = [];

  async function setUp(guide) {
    await reader.addToConfiguration(`${await guide.next(/namespaces\.posts/)}\n${await guide.next(/namespaces\.typing/)}`);
    const [, element] = /replace `<Chat \/>` with\s`(.+?)`/.exec(section('examples/recipes/README.md'));
    reader.edit('web/src/App.tsx', (text) => text.replace('<Chat />', element).replaceAll('Chat', 'Room'));
  }

  async function buildPages() {
    reader.write('client.js', reader.local(snippets('docs/views.md').find(({ text }) => FILE.exec(text)?.[2] === 'client.js').text));
    reader.append('posts.py', STATIC_FILES);
    reader.write('Messages.js', compileScript(parse(reader.read('Messages.vue')).descriptor, { id: 'messages', inlineTemplate: true }).content);
    for (const [name, code] of Object.entries(PAGES)) {
      reader.write(`public/${name}.js`, await project.bundle(code));
      reader.write(`public/${name}.html`, `<div id="root"></div><script type="module" src="${name}.js"></script>`);
    }
  }

  async function open(user, name = 'react') {
    const page = await browser.newPage();
    page.setDefaultTimeout(PATIENCE_MS);
    page.on('pageerror', (error) => problems.push(error.stack));
    page.on('console', (message) => /Vue warn|React/.test(message.text()) && message.type() !== 'info' && problems.push(message.text()));
    await page.context().addCookies([{ name: 'user', value: user, url: origin }]);
    await page.clock.install();
    await page.goto(`${origin}/${name}.html`);
    return page;
  }

  async function post(user, path, body) {
    const headers = { Cookie: `user=${user}`, 'Content-Type': 'application/json' };
    return (await fetch(`${origin}/api/rooms/lobby/${path}`, { method: 'POST', headers, body: JSON.stringify(body) })).status;
  }
  const say = async (user, text) => assert.equal(await post(user, 'posts', { id: crypto.randomUUID(), text }), 200);
  const texts = (page, selector) => page.locator(selector).allTextContents();
  const shows = (page, selector, wanted) => soon(() => texts(page, selector), wanted);
  const press = (page, name) => page.getByRole('button', { name }).last().click();
  const numbered = (first, last) => Array.from({ length: last - first + 1 }, (_, index) => `bob: ${first + index}`);

  before(async () => {
    project = createProject(['vue']);
    reader = new Reader(project.folder);
    const { fastApi } = await followChat(reader);
    await reader.follow('examples/recipes', setUp);
    await buildPages();
    browser = await startBrowser();
    origin = reader.backendUrl;
    await reader.terminal(fastApi.replace('main:app', 'posts:app')).serves(`${origin}/api/token`);
    for (let number = 1; number <= 45; number += 1) await say('bob', String(number));
    [ada, otherTab, bob] = await Promise.all(['ada', 'ada', 'bob'].map((user) => open(user)));
  });
  after(async () => {
    await Promise.all([browser?.close(), reader?.close()]);
    project?.remove();
    assert.deepEqual(problems, []);
  });

  test('a paged list keeps its rows, and shows edits of older ones', async () => {
    await shows(ada, 'li span', numbered(26, 45));
    await say('bob', '46');
    await shows(ada, 'li span', numbered(26, 46));
    await press(ada, 'Show older');
    await shows(ada, 'li span', numbered(6, 46));
    await press(ada, 'Show older');
    await shows(ada, 'li span', numbered(1, 46));
    assert.equal(await ada.getByText('Show older').count(), 0);
    await post('bob', 'posts/1', { text: 'first', version: 1 });
    await shows(ada, 'li span', ['bob: first (edited)', ...numbered(2, 46)]);
  });

  test('a message appears before its request, survives a load and a failure, and is stored once', async () => {
    const submit = (text) => ada.getByPlaceholder('Message').fill(text).then(() => ada.keyboard.press('Enter'));
    let held;
    await ada.route('**/posts', (route) => { held = route; });
    await submit('hello');
    await shows(ada, 'i', ['hello']);
    await say('bob', 'meanwhile');
    await ada.getByText('bob: meanwhile').waitFor();
    assert.deepEqual(await texts(ada, 'i'), ['hello']);
    await soon(() => Boolean(held), true);
    await held.abort();
    await ada.unrouteAll();
    await press(ada, 'Retry');
    await shows(ada, ':is(i, span):has-text("hello")', ['ada: hello']);
    // The first request arrives after all.
    assert.equal(await post('ada', 'posts', held.request().postDataJSON()), 200);
    await say('bob', 'afterwards');
    await soon(async () => (await texts(bob, 'li span')).slice(-3), ['bob: meanwhile', 'ada: hello', 'bob: afterwards']);

    await submit('x'.repeat(4001));
    await press(ada, 'Discard');
    await shows(ada, 'i', []);
  });

  test('an outdated tab, another user and a stranger cannot edit a message', async () => {
    await say('ada', 'typo');
    for (const page of [ada, otherTab]) await page.getByText('ada: typo').waitFor();
    const opened = otherTab.waitForEvent('dialog');
    const pressed = press(otherTab, 'Edit');
    const outdated = await opened;
    ada.once('dialog', (dialog) => dialog.accept('fixed'));
    await press(ada, 'Edit');
    await shows(bob, 'li:last-child span', ['ada: fixed (edited)']);
    const [refusal] = await Promise.all([otherTab.waitForEvent('dialog'), outdated.accept('lost')]);
    await Promise.all([refusal.dismiss(), pressed]);
    assert.match(refusal.message(), /changed elsewhere/);
    await shows(otherTab, 'li:last-child span', ['ada: fixed (edited)']);
    for (const [user, status] of [['ada', 409], ['eve', 403]]) assert.equal(await post(user, 'posts/2', { text: 'mine', version: 1 }), status);
  });

  test('the tabs of a user agree on the unread count, which an outdated one cannot raise', async () => {
    const bothCount = (count) => Promise.all([ada, otherTab].map((page) => shows(page, 'button:has-text("as read")', [`Mark ${count} as read`])));
    await press(ada, 'as read');
    await bothCount(0);
    assert.equal(await post('ada', 'read', { number: 1 }), 200);
    for (const user of ['ada', 'bob', 'bob']) await say(user, 'news');
    await bothCount(2);
    assert.deepEqual(await ada.evaluate(async () => (await fetch('/api/unread')).json()), { lobby: 2 });
  });

  test('users who cannot publish see each other type, until a pause or the end of the tab', async () => {
    const refused = await fetch(`${reader.url}/channels/posts:lobby/messages?token=${await reader.jwt('ada')}`, { method: 'POST', body: '{}' });
    assert.equal(refused.status, 403);
    const [tabs, typists] = [[ada, otherTab, bob], 'p:has-text("is typing")'];
    // The users keep typing, so that no indicator expires on a slow machine.
    await soon(async () => {
      await Promise.all(tabs.map((tab) => tab.getByPlaceholder('Message').press('a')));
      return Promise.all(tabs.map((tab) => texts(tab, typists)));
    }, [['bob is typing'], ['bob is typing'], ['ada is typing']]);
    await otherTab.close();
    await ada.clock.fastForward(5000);
    await shows(bob, typists, []);
  });

  test('the Vue component follows its room, and leaves the others', async () => {
    const page = await open('ada', 'vue');
    const enter = (name) => page.evaluate((value) => { globalThis.room.value = value; }, name);
    const present = () => Promise.all(['one', 'two'].map(async (name) => (await reader.relay.request('GET', `/channels/room:${name}/presence`)).data.length));
    for (const name of ['one', 'two']) await reader.relay.publish(`room:${name}`, `in ${name}`);
    for (const [name, messages, counts] of [['one', ['in one'], [1, 0]], ['two', ['in two'], [0, 1]], [null, [], [0, 0]], ['one', ['in one'], [1, 0]]]) {
      await enter(name);
      await shows(page, 'p', messages);
      await soon(present, counts);
    }
    await page.evaluate(() => globalThis.app.unmount());
    await soon(present, [0, 0]);
  });

  test('the components have the right types', () => {
    const options = '--noEmit --strict --skipLibCheck --jsx react-jsx --target es2022 --module esnext --moduleResolution bundler';
    project.run(`${ROOT}clients/js/node_modules/.bin/tsc`, ...options.split(' '), 'web/src/App.tsx');
  });
});
