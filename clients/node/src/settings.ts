// Reads the files that settings name, and says which setting to check after a failure.

import { readFileSync } from "node:fs";
import tls from "node:tls";

export const URL_SETTING = "url or HIGHWATER_URL";
const KEY_SETTING = "token, HIGHWATER_TOKEN or HIGHWATER_TOKEN_FILE";

export const ADVICE: Record<string, string | undefined> = {
  unauthorized: `; give a valid API key in ${KEY_SETTING}`,
  forbidden: `; give a key that allows this in ${KEY_SETTING}`,
  not_found: `; check the path in ${URL_SETTING}, which names only the server`,
  unreachable: `; check that the server runs, and the host and port in ${URL_SETTING}`,
};

/** The API key, or nothing. */
export function readToken(given?: string): string {
  const token = (given || read("HIGHWATER_TOKEN_FILE", "an API key") || process.env.HIGHWATER_TOKEN || "").trim();
  if (/[^ -~]/.test(token)) throw new TypeError(`the API key contains characters that a header cannot hold; check ${KEY_SETTING}`);
  return token;
}

export function trust(): tls.SecureContext {
  const own = read("HIGHWATER_CA_FILE", "PEM certificates");
  // Node.js would ignore it, and then blame the server's certificate.
  if (own && !own.includes("CERTIFICATE-----")) throw new TypeError(`${process.env.HIGHWATER_CA_FILE} holds no PEM certificate; check HIGHWATER_CA_FILE`);
  const files = [own, read("SSL_CERT_FILE", "PEM certificates")].filter(Boolean);
  // Node.js lists the system's roots from 22.15 on.
  const roots = tls.getCACertificates?.("default").concat(tls.getCACertificates("system"));
  return tls.createSecureContext(roots || files.length ? { ca: [...(roots ?? tls.rootCertificates), ...files] } : {});
}

/** OpenSSL's text, with what to change. */
export function explainTls(cause: string): string {
  if (/wrong version number|packet length too long/.test(cause)) return `this port does not use TLS; use an http:// URL in ${URL_SETTING}`;
  if (cause.includes("altnames")) return `${cause}; use a name that the certificate lists in ${URL_SETTING}`;
  return /issuer|signed|unable to verify/.test(cause) ? `${cause}; set HIGHWATER_CA_FILE to the CA certificate` : cause;
}

/** The text of the file that an environment variable names, if it is set. */
function read(variable: string, content: string): string {
  const path = process.env[variable];
  if (!path) return "";
  try {
    const data = readFileSync(path);
    return new TextDecoder(data[0] === 0xff ? "utf-16le" : data[0] === 0xfe ? "utf-16be" : "utf-8").decode(data);
  } catch (cause) {
    const message = `cannot read ${path} (${(cause as NodeJS.ErrnoException).code}); set ${variable} to a readable file that holds ${content}`;
    // It keeps the system error's `code`.
    throw Object.assign(new Error(message, { cause }), cause);
  }
}
