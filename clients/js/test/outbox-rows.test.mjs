// The rows of the outbox, from the table that the Python package and the server run too.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { outboxCancelGroup, outboxRecheck, outboxRow } from '../backend/index.js';

const text = readFileSync(new URL('../../outbox-rows.json', import.meta.url), 'utf8');
const { cases } = JSON.parse(text.replace(/(\p{L})\{(\d+)\}/gu, (_, letter, count) => letter.repeat(count)));

for (const each of cases) {
  test(`the row of ${JSON.stringify(each).slice(0, 80)}`, () => {
    const { command, channel = 'jobs:a', data = command ? '' : 'x', options = {}, stored = options, error } = each;
    const make = {
      message: () => outboxRow(channel, data, options),
      'cancel-group': () => outboxCancelGroup(channel, options.group),
      recheck: () => outboxRecheck(channel, options),
    }[command ?? 'message'];
    if (error) return assert.throws(make, new RegExp(error));
    const row = make();
    assert.deepEqual(row.with(2, JSON.parse(row[2])), [
      channel,
      data,
      { ...stored, ...(command && { type: command }) },
    ]);
  });
}
