// Keeps requests to this machine away from HTTP_PROXY, which would receive the token. `fetch` uses it if NODE_USE_ENV_PROXY is set.
import http from 'node:http';
import https from 'node:https';
import { Readable } from 'node:stream';

const PROXY_VARIABLES = ['HTTP_PROXY', 'http_proxy', 'HTTPS_PROXY', 'https_proxy'];
const LOOPBACK = /^(localhost|.+\.localhost|127(\.\d+){3}|\[::1\])$/;
const WITHOUT_BODY = [204, 205, 304];
// Only the global agents use the proxy.
const agents = { http: new http.Agent({ keepAlive: true }), https: new https.Agent({ keepAlive: true }) };

/** @param {string} url */
export const mustAvoidProxy = (url) => PROXY_VARIABLES.some((name) => process.env[name]) && LOOPBACK.test(new URL(url).hostname);

/**
 * Like `fetch`, which cannot be told to ignore the proxy.
 * @param {Request} request @param {{ signal: AbortSignal }} options @returns {Promise<Response>}
 */
export async function fetchDirectly(request, { signal }) {
  const body = Buffer.from(await request.arrayBuffer());
  const [client, agent] = request.url.startsWith('https:') ? [https, agents.https] : [http, agents.http];
  const headers = { ...Object.fromEntries(request.headers), ...(body.length && { 'content-length': body.length }) };
  /** @type {http.IncomingMessage} */
  const response = await new Promise((resolve, reject) => {
    client.request(request.url, { method: request.method, headers, agent, signal }, resolve).on('error', reject).end(body);
  });
  const init = { status: response.statusCode, headers: /** @type {Record<string, string>} */ (response.headers) };
  if (!WITHOUT_BODY.includes(response.statusCode ?? 0)) return new Response(/** @type {ReadableStream} */ (Readable.toWeb(response)), init);
  response.resume();
  return new Response(null, init);
}
