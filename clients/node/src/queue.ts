// A queue client.

import { ACK, Batcher, SEND } from "./batcher.js";
import { receive, settle, type ReceiveOptions } from "./leases.js";
import { BATCH_MAX, decodeMessage, encodeMessage, encodeSettlement } from "./messages.js";
import type { Encoded, LeasedMessage, Message, NewMessage, SendOptions, Settlement } from "./messages.js";
import { QueueWorker, type Handler, type WorkOptions } from "./queue-worker.js";
import { Transport, WAIT_SECONDS, type QueueOptions, type Retries } from "./transport.js";

export interface Settings {
  spool?: string;
  ordered?: boolean;
  leaseSeconds?: number;
  retentionSeconds?: number;
  delaySeconds?: number;
  maxAttempts?: number;
  dedupWindowSeconds?: number;
  deadLetter?: string | null;
  retryDelay?: { min: number; max: number } | null;
  maxMessages?: number | null;
  maxBytes?: number | null;
  maxInFlight?: number | null;
  maxInFlightPerGroup?: number | null;
  maxDeliveriesPerSecond?: number | null;
  deadLetterExpired?: boolean;
  receiveWithoutMajority?: boolean;
  retakeSeconds?: number;
}

export interface Stats {
  ready: number;
  blocked: number;
  delayed: number;
  leased: number;
  dead: number;
  bytes: number;
  oldestReadySeconds: number;
  sent: number;
  acked: number;
  expired: number;
  waitingWrites: number;
  /** The limits that can reject a send. */
  limits?: { name: string; used: number; limit: number; reached: boolean }[];
}

export interface Cancellable {
  /** Ends the call. A send whose request has begun then fails as `unconfirmed`. */
  signal?: AbortSignal;
}

export interface Description extends Required<Settings> {
  name: string;
  paused: boolean;
  stats: Stats;
}

export interface RedriveOptions {
  /** Only these messages. */
  ids?: string[];
  /** Defaults to the queue in which each message failed. */
  to?: string;
  max?: number;
  ratePerSecond?: number;
}

export interface Task {
  id: string;
  state: string;
  moved: number;
  total: number;
  skipped: number;
  reason: string | null;
}

export interface NewSchedule extends Omit<NewMessage, "key" | "followUp" | "delaySeconds"> {
  cron: string;
  /** An IANA time zone. Defaults to UTC. */
  timeZone?: string;
}

/** A schedule, as the HTTP API returns it. */
export interface Schedule {
  name: string;
  cron: string;
  timeZone: string;
  body: string;
  encoding: "text" | "base64";
  priority: number;
  group: string | null;
  attributes: Record<string, string>;
  ttlSeconds: number | null;
  nextAt: string | null;
  lastAt: string | null;
}

/** For a request whose repetition would have a second effect. */
const ONCE: Retries = { mayRepeat: async () => false };

export class Queue {
  readonly #name: string;
  readonly #transport: Transport;
  readonly #sends: Batcher;
  readonly #acks: Batcher;

  constructor(name: string, options: QueueOptions = {}) {
    this.#name = name;
    this.#transport = new Transport(`/v1/queues/${encodeURIComponent(name)}`, options);
    this.#sends = new Batcher(this.#transport, SEND);
    this.#acks = new Batcher(this.#transport, ACK);
  }

  /** Creates the queue, or accepts an existing one unless it differs in a setting that is given. */
  create(settings: Settings = {}): Promise<Description> {
    return this.#transport.request("PUT", "", settings);
  }

  /** Changes the given settings. */
  update(settings: Settings): Promise<Description> {
    return this.#transport.request("PATCH", "", settings);
  }

  describe(): Promise<Description> {
    return this.#transport.request("GET", "");
  }

  stats(): Promise<Stats> {
    return this.#transport.request("GET", "/stats");
  }

  /** Deletes the queue and its messages. */
  async delete(): Promise<void> {
    await this.#transport.request("DELETE", "", undefined, ONCE);
  }

  /** Deletes all messages and returns their number. */
  async purge(options: { clearDedup?: boolean } = {}): Promise<number> {
    return (await this.#transport.request<{ purged: number }>("POST", "/purge", options, ONCE)).purged;
  }

  /** Stores a message and returns its ID. */
  async send(body: string | Uint8Array, { signal, ...options }: SendOptions & Cancellable = {}): Promise<string> {
    const retries = { ...(options.key ? this.withinDedupWindow(signal) : ONCE), signal, cancel: signal };
    return (await this.#sends.request<Message>(encodeMessage({ ...options, body }), retries)).id;
  }

  /** Stores up to 100 messages atomically and returns their IDs. */
  async sendBatch(messages: (NewMessage | string | Uint8Array)[]): Promise<string[]> {
    if (messages.length === 0) return [];
    const batch = messages.map((one): NewMessage => (typeof one === "string" || one instanceof Uint8Array ? { body: one } : one));
    const retries = batch.every(({ key }) => key) ? this.withinDedupWindow() : ONCE;
    const body = { messages: batch.map(encodeMessage) };
    return (await this.#transport.request<{ ids: string[] }>("POST", "/messages/batch", body, retries)).ids;
  }

  private withinDedupWindow(signal?: AbortSignal): Retries {
    const begun = performance.now();
    const mayRepeat = async (): Promise<boolean> => {
      const settings = await this.#transport.request<Description>("GET", "", undefined, { signal, cancel: signal }).catch(() => undefined);
      return !!settings && (performance.now() - begun) / 1000 + WAIT_SECONDS < settings.dedupWindowSeconds;
    };
    return { mayRepeat };
  }

  /** Leases messages. The result is empty if none came in time. */
  async receive({ waitSeconds: left = 0, signal, ...options }: ReceiveOptions & Cancellable = {}): Promise<LeasedMessage[]> {
    for (;;) {
      signal?.throwIfAborted();
      const waitSeconds = Math.ceil(Math.min(left, WAIT_SECONDS));
      const { messages } = await receive(this.#transport, { ...options, waitSeconds }, { signal, cancel: signal });
      left -= waitSeconds;
      if (messages.length > 0 || !(left > 0)) return messages;
    }
  }

  /** Settles leases, 100 per request. False means that a lease had ended. */
  settle(settlements: Settlement[]): Promise<boolean[]> {
    return settle(this.#transport, settlements);
  }

  private async settleOne(settlement: Settlement): Promise<void> {
    await this.#transport.request("POST", `/${settlement.op}`, { ...encodeSettlement(settlement), op: undefined });
  }

  /** Deletes a received message. Like the other single settles, fails with `stale_token` if its lease has ended. */
  async ack(message: LeasedMessage | string): Promise<void> {
    await this.#acks.request({ lease: typeof message === "string" ? message : message.lease });
  }

  /** Counts a failed attempt. The message returns after `delaySeconds` or the queue's retry delay. */
  nack(message: LeasedMessage | string, options: { delaySeconds?: number; reason?: string } = {}): Promise<void> {
    return this.settleOne({ ...options, message, op: "nack" });
  }

  /** The message returns after `delaySeconds`, without counting an attempt. */
  snooze(message: LeasedMessage | string, delaySeconds: number): Promise<void> {
    return this.settleOne({ message, op: "snooze", delaySeconds });
  }

  /** Returns a message without counting an attempt. */
  release(message: LeasedMessage | string): Promise<void> {
    return this.settleOne({ message, op: "release" });
  }

  /** Lets the lease end `leaseSeconds` from now. */
  extend(message: LeasedMessage | string, leaseSeconds: number): Promise<void> {
    return this.settleOne({ message, op: "extend", leaseSeconds });
  }

  /** Makes a message dead at once. */
  deadLetter(message: LeasedMessage | string, options: { reason?: string } = {}): Promise<void> {
    return this.settleOne({ ...options, message, op: "dead-letter" });
  }

  /** Reads messages without leasing them. */
  async browse(state?: "ready" | "delayed" | "leased" | "dead", { limit = 100 } = {}): Promise<Message[]> {
    const messages: Message[] = [];
    const query = new URLSearchParams(state ? { state } : {});
    while (messages.length < limit) {
      query.set("limit", String(Math.min(limit - messages.length, BATCH_MAX)));
      const page = await this.#transport.request<{ messages: Encoded<Message>[]; cursor: string | null }>("GET", `/messages?${query}`);
      messages.push(...page.messages.map((message) => decodeMessage<Message>(message)));
      if (page.cursor === null) break;
      query.set("cursor", page.cursor);
    }
    return messages;
  }

  /** Starts to make dead messages deliverable again. */
  async redrive(options: RedriveOptions = {}): Promise<Task> {
    if (options.ids?.length === 0) throw new RangeError("ids is empty; omit it to redrive all dead messages");
    return this.#transport.request("POST", "/redrive", options, ONCE);
  }

  /** Stops deliveries. Sends continue. */
  async pause(): Promise<void> {
    await this.#transport.request("POST", "/pause", {});
  }

  async resume(): Promise<void> {
    await this.#transport.request("POST", "/resume", {});
  }

  /** Creates or replaces a schedule that sends a message at each tick of `cron`. */
  async setSchedule(name: string, schedule: NewSchedule): Promise<Schedule> {
    return this.#transport.request("PUT", `/schedules/${encodeURIComponent(name)}`, encodeMessage(schedule));
  }

  getSchedule(name: string): Promise<Schedule> {
    return this.#transport.request("GET", `/schedules/${encodeURIComponent(name)}`);
  }

  async listSchedules(): Promise<Schedule[]> {
    return (await this.#transport.request<{ schedules: Schedule[] }>("GET", "/schedules")).schedules;
  }

  async deleteSchedule(name: string): Promise<void> {
    await this.#transport.request("DELETE", `/schedules/${encodeURIComponent(name)}`, undefined, ONCE);
  }

  /** Awaits `handler` for each message and extends the lease meanwhile. Success acks the message; an error nacks it. */
  async work(handler: Handler, options: WorkOptions = {}): Promise<void> {
    await new QueueWorker(this.#name, this.#transport, handler, options).run();
  }

  /** Closes the connections. Idle ones never keep a process alive, so this is optional. */
  async close(): Promise<void> {
    await Promise.all([this.#sends.idle(), this.#acks.idle()]);
    await this.#transport.close();
  }
}
