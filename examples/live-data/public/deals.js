import { api, client, tenant } from './api.js';

export const deals = client.live(`tenant:${tenant}:deals`, {
  load: ({ signal }) => api('/deals', { signal }),
  interval: 1,
});
export const save = (deal) => api('/deals', { body: deal }).finally(() => deals.reload());
