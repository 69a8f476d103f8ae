import { api, client, tenant } from './api.js';

const merge = (rows, row) => (row.version > (rows[row.id]?.version ?? 0) ? { ...rows, [row.id]: row } : rows);

export const deals = client.live(`tenant:${tenant}:deals`, {
  load: ({ signal }) => api('/deals', { signal }),
  apply(rows, message) {
    if (!message.json().reload) return merge(rows, message.json());
    deals.reload();
    return rows;
  },
});

// The user sees their own change without waiting for its message.
export async function save(deal) {
  const { update } = deals.get();
  const saved = await api('/deals', { body: deal });
  update((rows) => merge(rows, saved));
}
