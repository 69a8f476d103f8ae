// `segment` gives every id the spelling that the server expects.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import * as browser from 'wrs-client';
import * as backend from 'wrs-client/backend';

const read = (path) => readFileSync(new URL(path, import.meta.url), 'utf8');
const { cases, refused } = JSON.parse(read('../../segments.json'));
const served = await import(`data:text/javascript,${encodeURIComponent(read('../../../pages/src/wrs.min.js'))}`);

for (const [name, { segment }] of Object.entries({ browser, backend, served })) {
  test(`the ${name} segment agrees with the shared cases`, () => {
    for (const [id, expected] of cases) assert.equal(segment(id), expected);
    for (const id of [...refused, undefined, NaN, 2 ** 53, '\ud83d', 'a\ude00', '\ude00\ud83d']) {
      assert.throws(() => segment(id), /An id must be|too long/, JSON.stringify(id));
    }
  });
}
