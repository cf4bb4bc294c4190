// Requests to the queue API, with failover and the retries that are safe.

import { setTimeout } from "node:timers/promises";
import type tls from "node:tls";
import type { Agent, Dispatcher } from "undici";
import { ADVICE, URL_SETTING, explainTls, readToken, trust } from "./settings.js";

/** How long the server may hold a write. A socket times out after twice that. */
export const WAIT_SECONDS = 5;

const TIMEOUT_MS = 2000 * WAIT_SECONDS;
const PROBE_MS_MAX = 1000;

export const TOKENS = "/v1/tokens";

/** The URLs of the running test servers. A client without a URL of its own uses the last, even if it is older. */
export const testServers = new Set<string>();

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

export interface Retries {
  /** Ends the retries, but not an attempt. */
  signal?: AbortSignal;
  /** Ends the attempt in flight too. */
  cancel?: AbortSignal;
  /** Asked after an unknown outcome. */
  mayRepeat?: () => Promise<boolean>;
  /** If there is another node, the first gets this long. That doubles, in case all are only slow. */
  failoverMs?: number;
  /** After `signal`, another node is asked for an unknown outcome once more. */
  recovers?: boolean;
}

/** No connection was established, so the server got nothing. */
class ConnectError extends Error {
  constructor(cause: NodeJS.ErrnoException, readonly tlsFailed: boolean) {
    super(cause.message || cause.code);
  }
}

export class Transport {
  readonly #servers: string[];
  readonly #options: QueueOptions;
  readonly #wrongServers = new Set<string>();
  /** For each node that has timed out, until when the others are preferred. */
  readonly #hungUntil = new Map<number, number>();
  #hasSucceeded = false;
  #current = 0;
  #agent?: Promise<Agent>;

  constructor(private readonly root: string, options: QueueOptions) {
    const first = server(options.url || process.env.HIGHWATER_URL || "http://127.0.0.1:4437");
    const others = (options.nodes ?? process.env.HIGHWATER_NODES?.match(/[^\s,]+/g) ?? []).map(server);
    // HTTPS never fails over to HTTP.
    this.#servers = distinct([first, ...others.filter((node) => first.startsWith("http:") || node.startsWith("https:"))]);
    this.#options = options;
  }

  async request<T>(method: string, path: string, body?: object, retries: Retries = {}): Promise<T> {
    const text = body && encodeBody(body);
    let nextTimeoutMs = this.#servers.length > 1 ? (retries.failoverMs ?? TIMEOUT_MS) : TIMEOUT_MS;
    const attempt = (): Promise<unknown> => {
      const timeoutMs = Math.min(nextTimeoutMs, TIMEOUT_MS);
      nextTimeoutMs = 2 * timeoutMs;
      return this.attempt(method, path, text, retries.cancel, timeoutMs);
    };
    try {
      return await this.retry<T>(attempt, retries);
    } catch (error) {
      const isStopping = retries.signal?.aborted && !retries.cancel?.aborted;
      if (!(retries.recovers && isStopping && this.#servers.length > 1 && error instanceof QueueError && error.unconfirmed)) throw error;
      return (await attempt()) as T;
    }
  }

  /** One request to the current node. Later ones go to the next node if this one may be at fault. */
  async attempt(method: string, path: string, body?: string, signal?: AbortSignal, timeoutMs = TIMEOUT_MS): Promise<unknown> {
    const testServer = this.#options.url ? undefined : [...testServers].at(-1);
    if (testServer) return this.exchange(testServer, undefined, method, this.root + path, body, signal);
    const current = this.#current;
    const server = this.#servers[current];
    const began = performance.now();
    const exchange = (signal?: AbortSignal): Promise<unknown> => this.exchange(server, readToken(this.#options.token), method, this.root + path, body, signal);
    try {
      return await (timeoutMs < TIMEOUT_MS ? within(timeoutMs, server, exchange, signal) : exchange(signal));
    } catch (error) {
      if (!(error instanceof QueueError && error.transient)) throw error;
      const now = performance.now();
      if (error.status === 0 && now - began > timeoutMs / 2) this.#hungUntil.set(current, now + TIMEOUT_MS);
      if (this.#current === current) this.#current = this.nextAfter(current, now);
      if (timeoutMs < TIMEOUT_MS && !signal?.aborted) await this.skipHungNode(Math.min(timeoutMs / 4, PROBE_MS_MAX), signal);
      throw error;
    }
  }

  /** A follower fails while its primary hangs. If that is the next node, a second timeout would end the lease. */
  private async skipHungNode(timeoutMs: number, cancel?: AbortSignal): Promise<void> {
    if (this.#servers.length < 3) return;
    const current = this.#current;
    const server = this.#servers[current];
    try {
      await within(timeoutMs, server, (signal) => this.exchange(server, undefined, "GET", "/healthz", undefined, signal), cancel);
    } catch (error) {
      // Any response shows that the node runs.
      if (!(error instanceof QueueError) || error.status !== 0 || cancel?.aborted) return;
      const now = performance.now();
      this.#hungUntil.set(current, now + TIMEOUT_MS);
      if (this.#current === current) this.#current = this.nextAfter(current, now);
    }
  }

  /** Passes over the nodes that hang, even if the others fail too, as they do during an election. */
  private nextAfter(current: number, now: number): number {
    const following = this.#servers.map((_, step) => (current + step + 1) % this.#servers.length);
    return following.find((index) => (this.#hungUntil.get(index) ?? 0) <= now) ?? following[0];
  }

  get retryForMs(): number {
    return this.#options.retryForMs ?? 30_000;
  }

  async retry<T>(attempt: () => Promise<unknown>, { signal, cancel, mayRepeat }: Retries = {}): Promise<T> {
    const deadline = performance.now() + this.retryForMs;
    let unconfirmed: QueueError | undefined;
    for (;;) {
      try {
        return (await attempt()) as T;
      } catch (error) {
        if (!(error instanceof QueueError)) throw unconfirmed ?? error;
        if (error.unconfirmed) unconfirmed = error;
        const retry = error.transient && !cancel?.aborted && performance.now() + error.retryAfterMs <= deadline;
        if (!retry || !(await pause(error.retryAfterMs, signal)) || (unconfirmed && mayRepeat && !(await mayRepeat()))) {
          // A later rejection says nothing about an earlier attempt.
          throw unconfirmed ?? error;
        }
      }
    }
  }

  /** Closes the connections once their requests have ended. */
  async close(): Promise<void> {
    const agent = this.#agent;
    this.#agent = undefined;
    await (await agent)?.close();
  }

  private async exchange(server: string, token: string | undefined, method: string, path: string, body?: string, signal?: AbortSignal): Promise<unknown> {
    const headers: Record<string, string> = { "content-type": "application/json", prefer: `wait=${WAIT_SECONDS}` };
    if (token) headers.authorization = `Bearer ${token}`;
    this.#agent ??= createAgent(this.#servers.some((url) => url.startsWith("https:")) ? trust() : undefined);
    const agent = await this.#agent;
    const { origin, pathname } = new URL(server);
    let response: Dispatcher.ResponseData;
    let data: string;
    try {
      response = await agent.request({ origin, path: pathname.replace(/\/$/, "") + path, method, headers, body, signal });
      data = await response.body.text();
    } catch (error) {
      const { message, code } = error as NodeJS.ErrnoException;
      if (code === "UND_ERR_INVALID_ARG") throw new TypeError(message, { cause: error });
      if (message.includes("Expected HTTP/")) this.rejectUrl(server, "the response is not HTTP; use an https:// URL or another port");
      if (!(error instanceof ConnectError)) throw new QueueError("operation_unconfirmed", `${server}: ${message}`, 0, true);
      if (error.tlsFailed) throw new QueueError("tls", `${server}: ${explainTls(message)}`, 0, false);
      throw new QueueError("unreachable", `${server}: ${message}${ADVICE.unreachable}`, 0, false);
    }
    if ([200, 501].includes(response.statusCode) && /^\s*</.test(data)) this.rejectUrl(server, "the response is a web page; check the port and path");
    const value = decode(response, data, this.#servers.length > 1, this.root === TOKENS);
    this.#hasSucceeded = true;
    return value;
  }

  /** Throws unless the settings have worked before. The error is final once every node has shown it. */
  private rejectUrl(server: string, why: string): void {
    if (this.#hasSucceeded) return;
    this.#wrongServers.add(server);
    const code = this.#servers.every((url) => this.#wrongServers.has(url)) ? "url" : "unreachable";
    throw new QueueError(code, `${server}: ${why} in ${URL_SETTING}`, 0, false);
  }
}

/** Fails after `timeoutMs`. An abort alone would not do, because undici ignores it until it has a connection. */
async function within(timeoutMs: number, server: string, exchange: (signal: AbortSignal) => Promise<unknown>, cancel?: AbortSignal): Promise<unknown> {
  const ended = new AbortController();
  const end = (): void => ended.abort();
  if (cancel?.aborted) end();
  cancel?.addEventListener("abort", end);
  const timeOut = async (): Promise<never> => {
    await pause(timeoutMs, ended.signal);
    throw new QueueError("operation_unconfirmed", `${server}: no response within ${Math.round(timeoutMs)} ms`, 0, true);
  };
  try {
    return await Promise.race([exchange(ended.signal), timeOut()]);
  } finally {
    cancel?.removeEventListener("abort", end);
    end();
  }
}

/** Each address once, however it is spelled. The list of nodes usually repeats the first URL. */
function distinct(servers: string[]): string[] {
  const addresses = servers.map((server) => new URL(server).href);
  return servers.filter((_, index) => addresses.indexOf(addresses[index]) === index);
}

/** Loads undici on first use, so that programs which use only databases do not pay for it. */
async function createAgent(secureContext?: tls.SecureContext): Promise<Agent> {
  const { Agent, buildConnector } = await import("undici");
  // With HTTP/2, requests would share one connection, and a retry would go to the one that has stalled.
  const connector = buildConnector({ allowH2: false, secureContext, timeout: TIMEOUT_MS });
  return new Agent({
    headersTimeout: TIMEOUT_MS,
    bodyTimeout: TIMEOUT_MS,
    connect(options, callback) {
      connector(options, (...result) => {
        if (result[0]) callback(new ConnectError(result[0], isTlsFailure(result[0])), null);
        else callback(...result);
      });
    },
  });
}

/** Certificate errors have dozens of codes, so this rules out the failures of the network instead. */
function isTlsFailure({ code, syscall }: NodeJS.ErrnoException): boolean {
  return code === "EPROTO" || (!syscall && !!code && !/^(E[A-Z]+|UND_ERR_\w+|ERR_SOCKET_\w+)$/.test(code));
}

function decode({ statusCode: status, headers }: Dispatcher.ResponseData, data: string, hasOtherNodes: boolean, isStreamApi: boolean): unknown {
  let value: Record<string, string> | undefined;
  try {
    value = JSON.parse(data);
  } catch {
    // A 204, or a proxy's error page.
  }
  if (status === 204 || (status < 300 && value)) return value;
  const inner = isStreamApi ? (value as { error?: { code?: string; message?: string } } | undefined)?.error : undefined;
  const streamCode = inner && (status === 401 ? "unauthorized" : String(inner.code).toLowerCase());
  const code = streamCode ?? (value?.requestId && value.code);
  // A proxy's 408 or 503 does not prove that nothing happened.
  const rejected = [408, 503, 507].includes(status) ? code : status >= 300 && status < 500;
  const detail = inner?.message ?? value?.detail ?? `status ${status} is not from Highwater's queue API; check the port and path in ${URL_SETTING}`;
  const error = new QueueError(code ?? "unknown", detail + (ADVICE[code ?? ""] ?? ""), status, !rejected);
  // Another node may be available at once, but a rate limit holds on all of them.
  if (status === 429 || !hasOtherNodes) error.retryAfterMs = Number(headers["retry-after"]) * 1000 || error.retryAfterMs;
  throw error;
}

function server(given: string): string {
  const url = given.trim().replace(/\/+$/, "").replace(/^:\d+$/, "http://127.0.0.1$&");
  if (/^https?:\/\//.test(url) && URL.canParse(url)) return url;
  throw new TypeError(`"${given}" is not a server URL such as http://127.0.0.1:4437; check ${URL_SETTING}, and any nodes`);
}

/** JSON turns such a number into null, which the server takes for a missing field. */
function rejectNonFinite(field: string, value: unknown): unknown {
  if (typeof value === "number" && !Number.isFinite(value)) throw new RangeError(`${field} must be a finite number`);
  return value;
}

export function encodeBody(body: object): string {
  const text = JSON.stringify(body);
  // A replacer slows every value down.
  return text.includes("null") ? JSON.stringify(body, rejectNonFinite) : text;
}
