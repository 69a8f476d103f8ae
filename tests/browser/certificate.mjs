// A self-signed TLS certificate for 127.0.0.1.

import { execFileSync } from 'node:child_process';
import { join } from 'node:path';

// Writes the PEM files into `folder` and returns their paths.
export function createCertificate(folder) {
  const [key, certificate] = [join(folder, 'key.pem'), join(folder, 'cert.pem')];
  const subject = ['-subj', '/CN=localhost', '-addext', 'subjectAltName=IP:127.0.0.1'];
  const made = ['-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256', '-nodes', '-keyout', key, '-out', certificate];
  execFileSync('openssl', ['req', ...made, ...subject], { stdio: 'ignore' });
  return { key, certificate };
}
