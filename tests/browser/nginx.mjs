// A real nginx in front of a node, set up by deploy/nginx.conf: at the root of a name or below a path, with and without TLS.

import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createCertificate } from './certificate.mjs';
import { freePort } from './ports.mjs';

const SAMPLE = new URL('../../deploy/nginx.conf', import.meta.url);
const START_MS_MAX = 60000;

// Debian has it where only root's PATH leads.
const NGINX = ['nginx', '/usr/sbin/nginx'].find((command) => spawnSync(command, ['-v']).status === 0);

// The reason to skip, or false.
export const withoutNginx = NGINX ? false : 'there is no nginx';

// The service is at `path`, `/` or `/relay/`.
export async function startNginx(node, path, { tls = false } = {}) {
  const folder = mkdtempSync(join(tmpdir(), 'wrs-nginx-'));
  const port = await freePort();
  const lines = [`listen 127.0.0.1:${port}${tls ? ' ssl' : ''};`];
  if (tls) {
    const { key, certificate } = createCertificate(folder);
    lines.push(`ssl_certificate ${certificate};`, `ssl_certificate_key ${key};`);
  }
  const site = readFileSync(SAMPLE, 'utf8')
    .replace('listen 80;', lines.join(' '))
    .replace(/error_log .*;/, '')
    .replace('/var/log/nginx', folder)
    .replace('location /relay/', `location ${path}`)
    .replace('http://127.0.0.1:8080/', `${node.origin}/`);
  const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((name) => `${name}_temp_path ${folder}/${name};`);
  const file = join(folder, 'nginx.conf');
  writeFileSync(file, `daemon off; master_process off; pid ${folder}/pid; error_log stderr warn; events {}
    http { access_log off; ${temporary.join(' ')} ${site} }`);
  const child = spawn(NGINX, ['-e', 'stderr', '-p', folder, '-c', file], { stdio: ['ignore', 'ignore', 'pipe'] });
  let said = '';
  child.stderr.on('data', (chunk) => { said += chunk; });
  const service = `${tls ? 'https' : 'http'}://127.0.0.1:${port}${path}`.replace(/\/$/, '');
  const stop = async () => {
    if (child.exitCode === null && child.signalCode === null) {
      child.kill('SIGTERM');
      await once(child, 'exit');
    }
    rmSync(folder, { recursive: true, force: true });
  };
  const end = Date.now() + START_MS_MAX;
  while (!await answers(port)) {
    if (child.exitCode !== null || Date.now() > end) {
      await stop();
      throw new Error(`nginx does not serve: ${said}`);
    }
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
  return { service, said: () => said, stop };
}

function answers(port) {
  return new Promise((resolve) => {
    const socket = connect(port, '127.0.0.1');
    socket.on('connect', () => { socket.destroy(); resolve(true); });
    socket.on('error', () => resolve(false));
  });
}
