import Database from 'libsql';
import type { ChatStore } from 'wrs-client/ai/server';

const db = new Database('chat.db');
db.exec('PRAGMA busy_timeout = 5000');
db.exec(`CREATE TABLE IF NOT EXISTS conversations (
  owner TEXT, id TEXT, version INTEGER NOT NULL, value TEXT NOT NULL, PRIMARY KEY (owner, id))`);

const SELECT = 'SELECT version, value FROM conversations WHERE owner = ? AND id = ?';
const INSERT = `INSERT INTO conversations (value, owner, id, version) VALUES (?, ?, ?, 1)
  ON CONFLICT DO NOTHING`;
const UPDATE = `UPDATE conversations SET value = ?, version = version + 1
  WHERE owner = ? AND id = ? AND version = ?`;

export const store: ChatStore = {
  load(user, id) {
    const [row] = db.prepare(SELECT).all(user, id) as { version: number; value: string }[];
    return row ? { version: row.version, value: JSON.parse(row.value) } : null;
  },
  save(user, id, value, version) {
    const json = JSON.stringify(value);
    const result = version === null
      ? db.prepare(INSERT).run(json, user, id)
      : db.prepare(UPDATE).run(json, user, id, version);
    return result.changes === 1;
  },
};
