// Lets concurrent calls share requests. Only an attempt is shared: each call keeps its own deadline and retries.

import { BATCH_MAX } from "./messages.js";
import { encodeBody, QueueError, type Retries, type Transport } from "./transport.js";

/** Below the server's smallest limit on a request, 512 KiB. A larger call goes alone. */
const BATCH_BYTES_MAX = 500_000;
/** Few calls of this size fit into one request, so they do not wait for each other unless their order matters. */
const LARGE_BYTES_MIN = 32_000;
const REQUESTS_MAX = 8;
/** Even a call without retries waits behind this many rejections, which find the bad calls of a batch if those are few. */
const REJECTIONS_WAITED = 20;

/** An endpoint and its batch form, which must have no effect if it is rejected. */
interface Endpoint {
  path: string;
  batchPath: string;
  join(bodies: string[]): string;
  /** What each call would have got alone: a response or an error. */
  split(response: unknown): unknown[] | undefined;
}

export const SEND: Endpoint = {
  path: "/messages",
  batchPath: "/messages/batch",
  join: (bodies) => `{"messages":[${bodies.join()}]}`,
  split: (response?: { ids?: string[] }) => response?.ids?.map((id) => ({ id })),
};

export const ACK: Endpoint = {
  path: "/ack",
  batchPath: "/settle",
  join: (bodies) => JSON.stringify({ operations: bodies.map((body) => ({ ...JSON.parse(body), op: "ack" })) }),
  split: (response?: { results?: { status: number }[] }) =>
    response?.results?.map(({ status }) => (status === 204 ? undefined : new QueueError("stale_token", "the lease has ended", 410, false))),
};

interface Call {
  body: string;
  bytes: number;
  /** After this time of `performance.now`, it does not wait long behind rejected requests. */
  deadline: number;
  rejectionsWaited: number;
  signal?: AbortSignal;
  /** Its latest request, if every call of that can be cancelled. */
  request?: { batch: Call[]; controller: AbortController };
  resolve(response: unknown): void;
  reject(error: unknown): void;
}

/** Has one request in flight, which keeps the calls in order. Large sends to an unordered queue have several. */
export class Batcher {
  readonly #waiting: Call[] = [];
  /** Halves with each rejected batch, until the call that caused it is alone. */
  #callsMax = BATCH_MAX;
  #draining?: Promise<void>;

  constructor(private readonly transport: Transport, private readonly endpoint: Endpoint) {}

  request<T>(value: object, retries?: Retries): Promise<T> {
    const body = encodeBody(value);
    const deadline = performance.now() + this.transport.retryForMs;
    return this.transport.retry(() => this.attempt(body, deadline, retries?.cancel), retries);
  }

  private attempt(body: string, deadline: number, signal?: AbortSignal): Promise<unknown> {
    let call: Call;
    const outcome = new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      call = { body, bytes: Buffer.byteLength(body), deadline, rejectionsWaited: 0, signal, resolve, reject };
      this.#waiting.push(call);
      this.#draining ??= this.drain();
    });
    if (!signal) return outcome;
    const cancel = (): void => this.cancel(call);
    signal.addEventListener("abort", cancel);
    return outcome.finally(() => signal.removeEventListener("abort", cancel));
  }

  private cancel(call: Call): void {
    const position = this.#waiting.indexOf(call);
    if (position >= 0) {
      this.#waiting.splice(position, 1);
      return call.reject(call.signal?.reason);
    }
    call.reject(new QueueError("operation_unconfirmed", "the call was cancelled during its request", 0, true));
    // A request that no caller waits for must not keep later calls on a node that hangs.
    if (call.request?.batch.every(({ signal }) => signal?.aborted)) call.request.controller.abort();
  }

  /** Resolves once no call waits for a request. */
  async idle(): Promise<void> {
    await this.#draining;
  }

  private async drain(): Promise<void> {
    this.#callsMax = BATCH_MAX;
    let isOrdered: boolean | undefined;
    while (this.#waiting.length > 0) {
      // Code that is ready to run can add its calls. No timer or I/O comes in between.
      await new Promise((resolve) => process.nextTick(resolve));
      const overflow = this.largeCallsOverflow();
      if (overflow) isOrdered ??= await this.isOrdered();
      const batches = [this.take()];
      while (overflow && !isOrdered && batches.length < REQUESTS_MAX && this.#waiting[0]?.bytes >= LARGE_BYTES_MIN) batches.push(this.take());
      await Promise.all(batches.map((batch) => this.send(batch).catch((error) => this.fail(batch, error))));
    }
    this.#draining = undefined;
  }

  /** Whether the next calls are large, and need more than one request. */
  private largeCallsOverflow(): boolean {
    let total = 0;
    for (const { bytes } of this.#waiting) {
      if (bytes < LARGE_BYTES_MIN) break;
      if (total > 0 && total + bytes > BATCH_BYTES_MAX) return true;
      total += bytes;
    }
    return false;
  }

  /** A queue whose settings cannot be read counts as ordered. The sends then report what is wrong. */
  private async isOrdered(): Promise<boolean> {
    const settings = await this.transport.attempt("GET", "").catch(() => undefined);
    return (settings as { ordered?: boolean } | undefined)?.ordered ?? true;
  }

  private take(): Call[] {
    let count = 0;
    let bytes = 0;
    for (const call of this.#waiting) {
      bytes += call.bytes;
      if (count === this.#callsMax || (count > 0 && bytes > BATCH_BYTES_MAX)) break;
      count += 1;
    }
    return this.#waiting.splice(0, count);
  }

  private async send(batch: Call[]): Promise<void> {
    const { path, batchPath, join, split } = this.endpoint;
    if (batch.length === 0) return;
    const request = batch.every(({ signal }) => signal) ? { batch, controller: new AbortController() } : undefined;
    for (const call of batch) call.request = request;
    const signal = request?.controller.signal;
    const results =
      batch.length === 1
        ? [await this.transport.attempt("POST", path, batch[0].body, signal)]
        : split(await this.transport.attempt("POST", batchPath, join(batch.map((call) => call.body)), signal));
    if (results?.length !== batch.length) {
      throw new QueueError("unknown", "the response is not from Highwater's queue API; check the URL", 200, true);
    }
    this.#callsMax = Math.min(2 * this.#callsMax, BATCH_MAX);
    for (const [index, result] of results.entries()) {
      if (result instanceof QueueError) batch[index].reject(result);
      else batch[index].resolve(result);
    }
  }

  private fail(batch: Call[], error: unknown): void {
    if (batch[0].request?.controller.signal.aborted) return;
    if (error instanceof QueueError && batch.length > 1 && oneCallMayCause(error)) {
      this.#callsMax = Math.floor(batch.length / 2);
      this.#waiting.unshift(...batch.filter(({ signal }) => !signal?.aborted));
      return this.failLate(error);
    }
    for (const call of batch) call.reject(error);
    if (error instanceof QueueError && error.transient && !oneCallMayCause(error)) {
      // The others would wait for this server in turn, beyond their deadlines. They were not sent, so each can retry.
      const unsent = new QueueError("unreachable", "not sent, because the request before it failed", 0, false);
      for (const call of this.#waiting.splice(0)) call.reject(error.unconfirmed ? unsent : error);
    } else if (error instanceof QueueError) this.failLate(error);
  }

  /** Rejected calls are sent one at a time, which would keep the later ones far beyond their deadlines. */
  private failLate(error: QueueError): void {
    const now = performance.now();
    const late = error.transient ? error : new QueueError("unreachable", "not sent in time, because the requests before it were rejected", 0, false);
    for (const call of this.#waiting.splice(0)) {
      call.rejectionsWaited += 1;
      if (now > call.deadline && call.rejectionsWaited > REJECTIONS_WAITED) call.reject(late);
      else this.#waiting.push(call);
    }
  }
}

function oneCallMayCause({ status, code, unconfirmed }: QueueError): boolean {
  return !unconfirmed && ([400, 413, 422].includes(status) || ["plan_limit", "queue_full", "conflict"].includes(code));
}
