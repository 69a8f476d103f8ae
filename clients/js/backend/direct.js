// Keeps requests to this machine away from a proxy in the environment, which would receive the token.
import http from 'node:http';
import https from 'node:https';
import { Readable } from 'node:stream';

/** @import { Dispatcher } from './internal.js' */

const PROXY_VARIABLES = ['HTTP_PROXY', 'http_proxy', 'HTTPS_PROXY', 'https_proxy'];
const LOOPBACK = /^(localhost|.+\.localhost|127(\.\d+){3}|\[::1\])$/;
const DIRECT_DISPATCHERS = ['Agent', 'MockAgent'];
const WITHOUT_BODY = [204, 205, 304];
// A request that crosses the server's close of an idle connection has an unknown outcome. Few servers close within 5 seconds.
const AGENT_OPTIONS = { keepAlive: true, timeout: 4000 };
// Only the global agents use the proxy.
const agents = { http: new http.Agent(AGENT_OPTIONS), https: new https.Agent(AGENT_OPTIONS) };

/** @param {string} hostname */
export const mustAvoidProxy = (hostname) =>
  LOOPBACK.test(hostname) && PROXY_VARIABLES.some((name) => process.env[name]);

/** Whether `dispatcher` is known to ignore the proxy variables. @param {Dispatcher | undefined} dispatcher */
export const isDirect = (dispatcher) => DIRECT_DISPATCHERS.includes(dispatcher?.constructor?.name ?? '');

/**
 * Like `fetch`, which cannot be told to ignore the proxy. It uses `node:http`, which mocks such as msw and nock intercept too.
 * @param {Request} request @param {{ signal: AbortSignal }} options @returns {Promise<Response>}
 */
export async function fetchDirectly(request, { signal }) {
  const body = Buffer.from(await request.arrayBuffer());
  const [client, agent] = request.url.startsWith('https:') ? [https, agents.https] : [http, agents.http];
  const headers = { ...Object.fromEntries(request.headers), ...(body.length && { 'content-length': body.length }) };
  /** @type {http.IncomingMessage} */
  const response = await new Promise((resolve, reject) => {
    client
      .request(request.url, { method: request.method, headers, agent, signal }, resolve)
      .on('error', reject)
      .end(body);
  });
  const init = { status: response.statusCode, headers: /** @type {Record<string, string>} */ (response.headers) };
  if (!WITHOUT_BODY.includes(response.statusCode ?? 0)) {
    return new Response(/** @type {ReadableStream} */ (Readable.toWeb(response)), init);
  }
  response.resume();
  return new Response(null, init);
}
