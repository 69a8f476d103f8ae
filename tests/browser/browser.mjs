// Chromium, and pages that are watched: whatever a page does beyond its own node, against its policy or by mistake fails its test.

import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { chromium } from 'playwright-core';

const CHROMIUM = process.env.CHROMIUM ?? '/usr/bin/chromium';

// The headless shell has no back/forward cache, so tests of that cache need the whole browser.
export const WHOLE_CHROMIUM = CHROMIUM.replace(/-headless-shell$/, '');

// The reason to skip, or false.
export const withoutChromium = existsSync(CHROMIUM) ? false : `there is no Chromium at ${CHROMIUM}; set CHROMIUM`;

export async function startBrowser(options = {}) {
  return chromium.launch({
    executablePath: CHROMIUM,
    ...options,
    args: ['--no-sandbox', '--disable-gpu', '--disable-background-networking'],
  });
}

// `allowed`: console errors that this test provokes, such as a 404 it asks for.
export async function visit(browser, origin, path, { width = 1280, height = 900, allowed = /^$/, ...options } = {}) {
  const context = await browser.newContext({ viewport: { width, height }, reducedMotion: 'reduce', ...options });
  const page = await context.newPage();
  const wrong = [];
  const asked = [];
  page.on('pageerror', (error) => wrong.push(`script: ${error.message}`));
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
export async function eventually(read, wanted, withinMs = 6000) {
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
