// Lets concurrent calls share requests. Only an attempt is shared: each call keeps its own deadline and retries.

import { BATCH_MAX } from "./messages.js";
import { encodeBody, QueueError, type Retries, type Transport } from "./transport.js";

/** Below the server's smallest limit on a request, 512 KiB. A larger call goes alone. */
const BATCH_BYTES_MAX = 500_000;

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
  server: string;
  body: string;
  resolve(response: unknown): void;
  reject(error: unknown): void;
}

/** Has one request in flight, which keeps the calls in order. */
export class Batcher {
  readonly #waiting: Call[] = [];
  /** Halves with each rejected batch, until the call that caused it is alone. */
  #callsMax = BATCH_MAX;
  #draining?: Promise<void>;

  constructor(private readonly transport: Transport, private readonly endpoint: Endpoint) {}

  request<T>(value: object, retries?: Retries): Promise<T> {
    const body = encodeBody(value);
    const attempt = (server: string): Promise<unknown> =>
      new Promise((resolve, reject) => {
        this.#waiting.push({ server, body, resolve, reject });
        this.#draining ??= this.drain();
      });
    return this.transport.retry(attempt, retries);
  }

  /** Resolves once no call waits for a request. */
  async idle(): Promise<void> {
    await this.#draining;
  }

  private async drain(): Promise<void> {
    this.#callsMax = BATCH_MAX;
    while (this.#waiting.length > 0) {
      // Code that is ready to run can add its calls. No timer or I/O comes in between.
      await new Promise((resolve) => process.nextTick(resolve));
      const batch = this.take();
      await this.send(batch).catch((error) => this.fail(batch, error));
    }
    this.#draining = undefined;
  }

  private take(): Call[] {
    let count = 0;
    let bytes = 0;
    for (const { body } of this.#waiting) {
      bytes += Buffer.byteLength(body);
      if (count === this.#callsMax || (count > 0 && bytes > BATCH_BYTES_MAX)) break;
      count += 1;
    }
    return this.#waiting.splice(0, count);
  }

  private async send(batch: Call[]): Promise<void> {
    const { path, batchPath, join, split } = this.endpoint;
    const [{ server, body }] = batch;
    const results =
      batch.length === 1
        ? [await this.transport.postOnce(server, path, body)]
        : split(await this.transport.postOnce(server, batchPath, join(batch.map((call) => call.body))));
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
    if (error instanceof QueueError && batch.length > 1 && oneCallMayCause(error)) {
      this.#callsMax = Math.floor(batch.length / 2);
      this.#waiting.unshift(...batch);
      return;
    }
    for (const call of batch) call.reject(error);
    if (error instanceof QueueError && error.transient && !oneCallMayCause(error)) {
      // The others would wait for this server in turn, beyond their deadlines. They were not sent, so each can retry.
      const unsent = new QueueError("unreachable", `${batch[0].server}: not sent, because the request before it failed`, 0, false);
      for (const call of this.#waiting.splice(0)) call.reject(error.unconfirmed ? unsent : error);
    }
  }
}

function oneCallMayCause({ status, code, unconfirmed }: QueueError): boolean {
  return !unconfirmed && ([400, 413, 422].includes(status) || ["plan_limit", "queue_full"].includes(code));
}
