// Chromium, and pages that are watched: whatever a page does beyond its own node, against its policy or by mistake fails its test.

import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { chromium, firefox } from 'playwright-core';
import { freePort } from './ports.mjs';
import { SETUP } from './setups.mjs';

const CHROMIUM = process.env.CHROMIUM ?? '/usr/bin/chromium';

// How long a test waits for something that must happen. On a busy machine, a page gets only a small part of a core.
export const PATIENCE_MS = 60000;

// The headless shell has no back/forward cache, so tests of that cache need the whole browser.
export const WHOLE_CHROMIUM = CHROMIUM.replace(/-headless-shell$/, '');

// The reason to skip, or false.
export const withoutChromium = existsSync(CHROMIUM) ? false : `there is no Chromium at ${CHROMIUM}; set CHROMIUM`;

export async function firefoxPreferences() {
  // Firefox's own services get a proxy that refuses connections. Loopback addresses bypass it.
  const closedPort = await freePort();
  return {
    'network.proxy.type': 1,
    'network.proxy.http': '127.0.0.1',
    'network.proxy.http_port': closedPort,
    'network.proxy.ssl': '127.0.0.1',
    'network.proxy.ssl_port': closedPort,
    'network.proxy.failover_direct': false,
    'network.proxy.allow_bypass': false,
    'network.dns.native-is-localhost': true,
    'network.trr.mode': 5,
  };
}

// This channel of Playwright uses WebDriver BiDi, which needs no patched build. Preferences replace the emulation that it lacks.
async function launchFirefox() {
  const firefoxUserPrefs = {
    ...await firefoxPreferences(),
    'ui.prefersReducedMotion': 1,
    'dom.events.testing.asyncClipboard': true,
    // A mouse, which is fine and can hover.
    'ui.primaryPointerCapabilities': 6,
  };
  const browser = await firefox.launch({ channel: 'moz-firefox', executablePath: process.env.FIREFOX ?? '/usr/bin/firefox-esr', firefoxUserPrefs });
  // Playwright sets the color scheme of every context, with a command that Firefox ESR 153 does not have.
  const session = browser._connection.toImpl(browser)._browserSession;
  const send = session.send.bind(session);
  session.send = async (method, params) => method === 'emulation.setMediaFeaturesOverride' ? {} : send(method, params);
  return browser;
}

export async function startBrowser(options = {}) {
  const browser = SETUP === 'firefox' ? await launchFirefox() : await chromium.launch({
    executablePath: CHROMIUM,
    ...options,
    args: ['--no-sandbox', '--disable-gpu', '--disable-background-networking'],
  });
  return browser.on('context', (context) => context.setDefaultTimeout(PATIENCE_MS));
}

// `allowed`: console errors that this test provokes, such as a 404 it asks for.
export async function visit(browser, origin, path, { width = 1280, height = 900, allowed = /^$/, ...options } = {}) {
  const defaults = { viewport: { width, height }, reducedMotion: 'reduce', ignoreHTTPSErrors: SETUP === 'proxy' };
  const context = await browser.newContext({ ...defaults, ...options, ...SETUP === 'firefox' && { permissions: [] } });
  const page = await context.newPage();
  const wrong = [];
  const asked = [];
  page.on('pageerror', ({ message }) => {
    // Firefox reports a refused handshake here, and Chromium in the console.
    if (!(message.startsWith('Firefox can’t establish') && allowed.test('WebSocket connection'))) wrong.push(`script: ${message}`);
  });
  page.on('console', (message) => {
    const text = `${message.text()} at ${message.location().url}`;
    if (['error', 'warning'].includes(message.type()) && !allowed.test(text)) wrong.push(`console: ${text}`);
  });
  const watch = (url) => {
    asked.push(url);
    const own = [`${origin}/`, `${origin.replace('http', 'ws')}/`, 'data:', 'blob:'].some((start) => url.startsWith(start));
    if (!own) wrong.push(`left its node: ${url}`);
  };
  page.on('request', (request) => watch(request.url()));
  page.on('websocket', (socket) => watch(socket.url()));
  const response = await page.goto(`${origin}${path}`);
  return {
    page,
    asked,
    response,
    async leave() {
      await context.close();
      assert.deepEqual(wrong, []);
    },
  };
}

// Runs code as the developer console does: with top-level await, and under the page's content security policy.
export async function runInConsole(page, expression) {
  const tools = await page.context().newCDPSession(page);
  const { result, exceptionDetails } = await tools.send('Runtime.evaluate', { expression, replMode: true, awaitPromise: true });
  if (exceptionDetails) throw new Error(exceptionDetails.exception.description);
  return result.value;
}

export function noSidewaysScroll(page) {
  return page.evaluate(() => document.documentElement.scrollWidth <= document.documentElement.clientWidth);
}

// Whether all of the first such element is on the screen, below the header.
export function isInSight(page, selector) {
  return page.locator(selector).first().evaluate((element) => {
    const { top, bottom } = element.getBoundingClientRect();
    return top < bottom && top >= document.querySelector('.top').getBoundingClientRect().bottom && bottom <= innerHeight;
  });
}

// The words of the console's badges that are spread over several lines.
export function splitBadgeWords(page) {
  return page.$$eval('.badge', (badges) => badges.flatMap(({ firstChild: text }) => [...text.data.matchAll(/\w+/g)].flatMap(({ 0: word, index }) => {
    const range = document.createRange();
    range.setStart(text, index);
    range.setEnd(text, index + word.length);
    return new Set([...range.getClientRects()].map(({ top }) => top)).size > 1 ? [word] : [];
  })));
}

// Waits until `read` gives what is wanted, and says what it gave instead.
export async function eventually(read, wanted, withinMs = PATIENCE_MS) {
  const end = Date.now() + withinMs;
  for (;;) {
    const value = await read();
    try {
      return assert.deepEqual(value, wanted);
    } catch (error) {
      if (Date.now() > end) throw error;
    }
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
}
