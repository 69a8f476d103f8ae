// A store in the memory of one process.

/** @returns {import('./types.js').ChatStore} */
export function memoryStore() {
  /** Values are kept as JSON, so that they behave as in a database. @type {Map<string, { version: number, json: string }>} */
  const rows = new Map();
  return {
    load(user, id) {
      const row = rows.get(JSON.stringify([user, id]));
      return row ? { version: row.version, value: JSON.parse(row.json) } : null;
    },
    save(user, id, value, version) {
      const key = JSON.stringify([user, id]);
      if ((rows.get(key)?.version ?? null) !== version) return false;
      rows.set(key, { version: (version ?? 0) + 1, json: JSON.stringify(value) });
      return true;
    },
  };
}
