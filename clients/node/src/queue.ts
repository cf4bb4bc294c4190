// A queue client: send, and a worker loop.

import { randomUUID } from "node:crypto";
import { pause, QueueError, Transport, WAIT_SECONDS, type QueueOptions } from "./transport.js";

export interface SendOptions {
  /** The dedup key. Without one, an unconfirmed send is never retried. */
  key?: string;
  group?: string;
  priority?: number;
  delaySeconds?: number;
  ttlSeconds?: number;
  attributes?: Record<string, string>;
}

export interface Message {
  id: string;
  body: string | Uint8Array;
  attempts: number;
  attributes: Record<string, string>;
  key?: string | null;
  group?: string | null;
}

export interface WorkOptions {
  /** Stops the loop after the current message. */
  signal?: AbortSignal;
  leaseSeconds?: number;
  /** Return when no message is ready. */
  untilEmpty?: boolean;
  /** Gets the errors that the loop survives. Defaults to `console.error`. */
  onError?: (error: unknown) => void;
}

type Handler = (message: Message) => unknown;
type Leased = Message & { body: string; encoding: string; lease: string };
type Settings = { leaseSeconds: number; dedupWindowSeconds: number };

/** An existing queue. */
export class Queue {
  readonly #transport: Transport;

  constructor(name: string, options: QueueOptions = {}) {
    this.#transport = new Transport(`/v1/queues/${encodeURIComponent(name)}`, options);
  }

  /** Stores a message and returns its ID. */
  async send(body: string | Uint8Array, options: SendOptions = {}): Promise<string> {
    if (typeof body !== "string" && !(body instanceof Uint8Array)) {
      throw new TypeError("the body must be a string or bytes; use JSON.stringify for other values");
    }
    const begun = performance.now();
    const withinDedupWindow = async (): Promise<boolean> => {
      const settings = options.key && (await this.#transport.request<Settings>("").catch(() => undefined));
      return !!settings && (performance.now() - begun) / 1000 + WAIT_SECONDS < settings.dedupWindowSeconds;
    };
    const content = typeof body === "string" ? { body } : { body: Buffer.from(body).toString("base64"), encoding: "base64" };
    return (await this.#transport.request<Message>("/messages", { ...options, ...content }, undefined, withinDedupWindow)).id;
  }

  /** Awaits `handler` for each message and extends the lease meanwhile. Success acks the message; an error nacks it. */
  async work(handler: Handler, { signal, leaseSeconds, untilEmpty, onError = console.error }: WorkOptions = {}): Promise<void> {
    while (!signal?.aborted) {
      try {
        leaseSeconds ??= (await this.#transport.request<Settings>("", undefined, signal)).leaseSeconds;
        const receive = { waitSeconds: untilEmpty ? 0 : 2, leaseSeconds, receiveId: randomUUID() };
        const { messages } = await this.#transport.request<{ messages: Leased[] }>("/receive", receive, signal);
        if (messages.length) await this.handle(messages[0], handler, leaseSeconds, onError);
        else if (untilEmpty) return;
      } catch (error) {
        if (!(error instanceof QueueError && error.transient)) throw error;
        onError(error);
        await pause(error.retryAfterMs, signal);
      }
    }
  }

  private async handle(leased: Leased, handler: Handler, leaseSeconds: number, onError: (error: unknown) => void): Promise<void> {
    const { lease, encoding, body, ...message } = leased;
    const finished = new AbortController();
    const extend = async (): Promise<void> => {
      while (await pause((leaseSeconds * 1000) / 3, finished.signal)) {
        await this.#transport.request("/extend", { lease, leaseSeconds }, finished.signal).catch((error: QueueError) => {
          if (!finished.signal.aborted) onError(error);
          if (!error.transient) finished.abort();
        });
      }
    };
    void extend();
    let reason: string | undefined;
    try {
      await handler({ ...message, body: encoding === "base64" ? Buffer.from(body, "base64") : body });
    } catch (error) {
      // The round trip replaces a surrogate pair that the cut has split.
      reason = Buffer.from(String(error).slice(0, 256)).toString() || "failed";
      onError(error);
    } finally {
      finished.abort();
    }
    await this.#transport.request(reason ? "/nack" : "/ack", { lease, reason }).catch(onError);
  }
}
