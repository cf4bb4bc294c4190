// Requests to the queue API, with failover and the retries that are safe.

import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { text } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";
import tls from "node:tls";

/** How long the server may hold a write. A socket times out after twice that. */
export const WAIT_SECONDS = 5;

/** `url`, `token` and `nodes` default to the HIGHWATER_ environment variables. */
export interface QueueOptions {
  url?: string;
  token?: string;
  nodes?: string[];
  /** No retry starts later than this. Defaults to 30 seconds. */
  retryForMs?: number;
}

/** A failed request. It had no effect unless `unconfirmed` is true. `status` is 0 without a response. */
export class QueueError extends Error {
  override name = "QueueError";
  retryAfterMs = 200;

  constructor(readonly code: string, detail: string, readonly status: number, readonly unconfirmed: boolean) {
    super(`${code}: ${detail}${unconfirmed ? "; the outcome is unknown" : ""}`);
  }

  get transient(): boolean {
    return this.unconfirmed || this.code === "unreachable" || [429, 503, 507].includes(this.status);
  }
}

/** Sleeps, and returns false if the signal fired. */
export function pause(ms: number, signal?: AbortSignal): Promise<boolean> {
  return setTimeout(ms, true, { signal }).catch(() => false);
}

export class Transport {
  readonly #servers: string[];
  readonly #options: QueueOptions;
  #current = 0;
  #secureContext?: tls.SecureContext;

  constructor(private readonly root: string, options: QueueOptions) {
    const first = server(options.url || process.env.HIGHWATER_URL || "http://127.0.0.1:4437");
    const others = (options.nodes ?? process.env.HIGHWATER_NODES?.match(/[^\s,]+/g) ?? []).map(server);
    // HTTPS never fails over to HTTP.
    this.#servers = [first, ...others.filter((node) => first.startsWith("http:") || node.startsWith("https:"))];
    this.#options = options;
  }

  /** A POST, or a GET without `body`. `signal` ends the retries, but not an attempt. */
  async request<T>(path: string, body?: object, signal?: AbortSignal, mayRepeat?: () => Promise<boolean>): Promise<T> {
    const deadline = performance.now() + (this.#options.retryForMs ?? 30_000);
    let unconfirmed: QueueError | undefined;
    for (;;) {
      const current = this.#current;
      try {
        return (await this.attempt(this.#servers[current] + this.root + path, JSON.stringify(body))) as T;
      } catch (error) {
        if (!(error instanceof QueueError)) throw unconfirmed ?? error;
        if (error.unconfirmed) unconfirmed = error;
        if (error.transient) this.#current = (current + 1) % this.#servers.length;
        const retry = error.transient && performance.now() + error.retryAfterMs <= deadline;
        if (!retry || !(await pause(error.retryAfterMs, signal)) || (unconfirmed && mayRepeat && !(await mayRepeat()))) {
          // A later rejection says nothing about an earlier attempt.
          throw unconfirmed ?? error;
        }
      }
    }
  }

  private attempt(url: string, body?: string): Promise<unknown> {
    const token = this.#options.token || read("HIGHWATER_TOKEN_FILE") || process.env.HIGHWATER_TOKEN;
    const authorization = token ? { authorization: `Bearer ${token.trim()}` } : {};
    const secure = url.startsWith("https:");
    const options = {
      method: body ? "POST" : "GET",
      headers: { "content-type": "application/json", prefer: `wait=${WAIT_SECONDS}`, ...authorization },
      timeout: 2000 * WAIT_SECONDS,
      // With a new connection, a node that is down certainly got nothing.
      agent: false,
      secureContext: secure ? (this.#secureContext ??= trust()) : undefined,
    };
    return new Promise((resolve, reject) => {
      let sent = false;
      const request = (secure ? https : http).request(url, options);
      const fail = (error: NodeJS.ErrnoException): void => {
        const untrusted = error.code === "EPROTO" || (request.socket as tls.TLSSocket | null)?.authorizationError;
        const code = sent ? "operation_unconfirmed" : untrusted ? "tls" : "unreachable";
        const plain = error.message.includes("wrong version number") && "this port does not use TLS; use an http:// URL";
        reject(new QueueError(code, `${url}: ${plain || error.message || error.code}`, 0, sent));
      };
      request
        .on("socket", (socket) => socket.once(secure ? "secureConnect" : "connect", () => (sent = true)))
        .on("response", (response) => text(response).then((data) => resolve(decode(response, data)), fail).catch(reject))
        .on("timeout", () => request.destroy(new Error("timed out")))
        .on("error", fail)
        .end(body);
    });
  }
}

function decode({ statusCode: status = 0, headers }: http.IncomingMessage, data: string): unknown {
  let value: Record<string, string> | undefined;
  try {
    value = JSON.parse(data);
  } catch {
    // A 204, or a proxy's error page.
  }
  if (status === 204 || (status < 300 && value)) return value;
  const code = value?.requestId && value.code;
  // A proxy's 408 or 503 does not prove that nothing happened.
  const rejected = [408, 503, 507].includes(status) ? code : status >= 300 && status < 500;
  const detail = value?.detail ?? `status ${status} is not from Highwater's queue API; check the URL`;
  const error = new QueueError(code ?? "unknown", detail, status, !rejected);
  if (status === 429) error.retryAfterMs = Number(headers["retry-after"]) * 1000 || error.retryAfterMs;
  throw error;
}

function server(given: string): string {
  const url = given.trim().replace(/\/+$/, "").replace(/^:\d+$/, "http://127.0.0.1$&");
  if (!/^https?:\/\//.test(url)) throw new TypeError(`"${given}" is not a server URL such as http://127.0.0.1:4437`);
  return url;
}

function trust(): tls.SecureContext {
  const files = ["HIGHWATER_CA_FILE", "SSL_CERT_FILE"].map(read).filter(Boolean);
  // Node.js lists the system's roots from 22.15 on.
  const roots = tls.getCACertificates?.("default").concat(tls.getCACertificates("system"));
  return tls.createSecureContext(roots || files.length ? { ca: [...(roots ?? tls.rootCertificates), ...files] } : {});
}

/** The text of the file that an environment variable names, if it is set. */
function read(variable: string): string {
  const path = process.env[variable];
  if (!path) return "";
  const data = readFileSync(path);
  return new TextDecoder(data[0] === 0xff ? "utf-16le" : data[0] === 0xfe ? "utf-16be" : "utf-8").decode(data);
}
