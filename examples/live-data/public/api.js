import { createClient } from './wrs-store.js';

const ERRORS = { 401: 'You are logged out.', 409: 'A newer version of this deal is already saved.' };

export async function api(path, { body, signal } = {}) {
  const method = body ? 'POST' : 'GET';
  const response = await fetch(`api.php${path}`, { method, body: JSON.stringify(body), signal, cache: 'no-store' });
  if (!response.ok) throw new Error(ERRORS[response.status] ?? 'The request has failed.');
  return response.json();
}

export const tenant = await api('/login', { body: { user: new URLSearchParams(location.search).get('user') } });
export const client = createClient({ url: 'http://127.0.0.1:8080', token: () => api('/token') });
