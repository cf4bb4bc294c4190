// The values that a queue client takes and returns.

export const BATCH_MAX = 100;
const DELAY_SECONDS_MAX = 1_209_600;
const REASON_CHARS_MAX = 256;

export interface SendOptions {
  /** The dedup key. Without one, an unconfirmed send is never retried. */
  key?: string;
  /** While a message with this key is ready, delayed or leased, no other with it is stored. */
  uniqueKey?: string;
  /** With `uniqueKey`: if a handler may have started that message, this one is kept and waits for it. */
  followUp?: boolean;
  group?: string;
  priority?: number;
  delaySeconds?: number;
  ttlSeconds?: number;
  attributes?: Record<string, string>;
}

export interface NewMessage extends SendOptions {
  body: string | Uint8Array;
}

export interface Message {
  id: string;
  body: string | Uint8Array;
  attempts: number;
  attributes: Record<string, string>;
  key?: string | null;
  uniqueKey?: string;
  group?: string | null;
  /** Why it last failed. */
  reason?: string | null;
  /** The queue in which a dead letter failed. */
  sourceQueue?: string | null;
  /** An RFC 3339 time. */
  sentAt?: string;
  /** Identifies a message from an outbox. */
  origin?: { source: string; sequence: [commit: number, row: number] };
}

export interface LeasedMessage extends Message {
  lease: string;
}

/** One operation of `settle`, on a received message or its lease token. */
export interface Settlement {
  message: LeasedMessage | string;
  op: "ack" | "nack" | "snooze" | "release" | "extend" | "dead-letter";
  delaySeconds?: number;
  leaseSeconds?: number;
  reason?: string;
}

/** Throw it in a handler to get the message again after `seconds`. It counts an attempt. */
export class RetryAfter extends Error {
  override name = "RetryAfter";
  readonly seconds: number;

  constructor(seconds: number, reason?: string) {
    const whole = Math.ceil(Math.min(Math.max(seconds, 0), DELAY_SECONDS_MAX));
    if (Number.isNaN(whole)) throw new TypeError("seconds must be a number");
    super(reason ?? `retry after ${whole} s`);
    this.seconds = whole;
  }
}

/** Throw it in a handler to get the message again after `seconds`, without counting an attempt. */
export class Snooze extends Error {
  override name = "Snooze";
  readonly seconds: number;

  constructor(seconds: number) {
    const whole = Math.ceil(Math.min(Math.max(seconds, 1), DELAY_SECONDS_MAX));
    if (Number.isNaN(whole)) throw new TypeError("seconds must be a number");
    super(`snooze for ${whole} s`);
    this.seconds = whole;
  }
}

/** Throw it in a handler to make the message dead at once. */
export class PermanentFailure extends Error {
  override name = "PermanentFailure";
}

export type Encoded<T extends Message> = T & { body: string; encoding?: string };

export function encodeMessage(message: NewMessage): object {
  const { body } = message;
  if (typeof body === "string") return { ...message, body };
  if (body instanceof Uint8Array) return { ...message, body: Buffer.from(body).toString("base64"), encoding: "base64" };
  throw new TypeError("the body must be a string or bytes; use JSON.stringify for other values");
}

export function decodeMessage<T extends Message>({ encoding, body, ...fields }: Encoded<T>): T {
  return { ...fields, body: encoding === "base64" ? Buffer.from(body, "base64") : body } as unknown as T;
}

export function encodeSettlement({ message, reason, ...fields }: Settlement): object {
  const lease = typeof message === "string" ? message : message.lease;
  // A long reason would make the server reject the whole batch. The round trip replaces a split surrogate pair.
  return { ...fields, lease, reason: reason ? Buffer.from(reason.slice(0, REASON_CHARS_MAX)).toString() : undefined };
}
