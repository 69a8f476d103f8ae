// Cursors, which have the form EPOCH-NUMBER.

/** Splits a cursor into its epoch and sequence number. @param {string | null} [cursor] @returns {[string, number]} */
export function splitCursor(cursor) {
  const [epoch, number] = (cursor ?? '').split('-');
  return [epoch, Number(number)];
}

/** How many messages `cursor` is ahead of `other`, or `NaN` if they are not in one epoch. @param {string | null} [cursor] @param {string | null} [other] */
export function distance(cursor, other) {
  const [[epoch, number], [otherEpoch, otherNumber]] = [splitCursor(cursor), splitCursor(other)];
  return epoch === otherEpoch ? number - otherNumber : NaN;
}

/** `since` if it is a cursor, and not a relative position. @param {unknown} since */
export const asCursor = (since) => (/^\w+-\d+$/.test(String(since)) ? String(since) : null);
