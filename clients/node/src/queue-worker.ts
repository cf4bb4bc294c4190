// Receives messages for free handlers, keeps their leases, and settles them in batches.

import { randomInt, randomUUID } from "node:crypto";
import { once, setMaxListeners } from "node:events";
import type { Replicated } from "./database.js";
import type { Connection } from "./driver.js";
import { Inbox, type Progress } from "./inbox.js";
import { receive, retake, settle } from "./leases.js";
import { BATCH_MAX, PermanentFailure, RetryAfter, Snooze, type LeasedMessage, type Settlement } from "./messages.js";
import { onSigterm } from "./sigterm.js";
import { pause, QueueError, type Retries, type Transport } from "./transport.js";

/** Bounds how long an idle worker takes to stop. */
const POLL_SECONDS = 2;
/** How long a handler has to end after its timeout before its message is settled without it. */
const GRACE_MS = 2000;
/** How long a stopping worker waits for the server after its last handler has ended. */
const STOP_MS = 5000;
/** Longer than a poll, and short enough for a stopping worker to release a hung receive's jobs through another node. */
const RECEIVE_FAILOVER_MS_MAX = 3000;
/** If the server does not say for how long a job runs alone, it does so for one lease, within these bounds. */
const ALONE_SECONDS_MIN = 5;
const ALONE_SECONDS_MAX = 60;
/** A turn pauses every queue, also that of a job which the others wait for. So its limit must not grow to days. */
const SHARED_TURN_MS_MAX = 600_000;
const TICK_MS = 100;
const OUTBOX_WAIT_MS = 30_000;
/** After the event loop has stalled this long, an extension gets as long before its lease counts as lost. */
const STALL_MS = 500;
const SETTINGS_AGE_MS_MAX = 10_000;
const BACKOFF_SECONDS_MAX = 600;

export interface Job extends LeasedMessage {
  /** Fires when the handler should give up: after a timeout or a lost lease. */
  readonly signal: AbortSignal;
}

export type Handler = (message: Job) => unknown;

export interface WorkOptions {
  /** Stops the worker once the running handlers have finished. */
  signal?: AbortSignal;
  /** Handlers that run at once. Defaults to 1. */
  concurrency?: number;
  /** A handler that runs longer is aborted, and its message nacked. */
  timeoutSeconds?: number;
  leaseSeconds?: number;
  /** Only messages of these groups. */
  groups?: string[];
  /** Return when no message is ready. It waits for those that a delivery limit withholds. */
  untilEmpty?: boolean;
  /** Whether SIGTERM stops the worker like `signal`. Defaults to true. */
  handleSigterm?: boolean;
  /** A replicated database. The handler's writes on this connection take effect exactly once. */
  inbox?: Connection & Replicated;
  /** Gets the errors that the loop survives. Defaults to `console.error`. */
  onError?: (error: unknown) => void;
}

/** A message whose handler runs. Times are those of `performance.now`. */
interface Running {
  message: LeasedMessage;
  controller: AbortController;
  leaseSeconds: number;
  renewedAt: number;
  leasedUntil: number;
  extendAt: number;
  timeoutAt: number;
  /** Once a job is cancelled, this is its outcome: the handler may return without having done the work. */
  cancellation?: Settlement;
  /** It waits for its inbox's write lock, for replication or to run alone, not for its handler. */
  waiting?: boolean;
  /** It may have crashed a worker, and the other workers of this process are not paused for it. */
  mayShare: boolean;
  /** Whether the server has its lease marked as shared, so that a crash costs it no attempt. Undefined if that is unknown. */
  markedShared?: boolean;
}

interface Settings {
  leaseSeconds: number;
  retryDelay?: object | null;
  retakeSeconds?: number;
  maxDeliveriesPerSecond?: number | null;
  paused: boolean;
  stats: { ready: number; blocked: number };
}

/** Between half and all of a limit that doubles with each attempt. */
function backoffSeconds(attempts: number): number {
  const limit = Math.min(2 ** attempts, BACKOFF_SECONDS_MAX);
  return randomInt(limit / 2, limit + 1);
}

/** Not every thrown value converts to a string. */
function describe(error: unknown): string {
  try {
    return String(error) || "failed";
  } catch {
    return "failed";
  }
}

export class QueueWorker {
  /** A crash ends every worker of a process, so they take turns to run a job alone. */
  static readonly #workers = new Set<QueueWorker>();
  readonly #stop = new AbortController();
  /** Ends every request when `run` returns. */
  readonly #ended = new AbortController();
  readonly #running = new Set<Running>();
  /** The messages of cancelled jobs, which are not retaken. */
  readonly #cancelled = new WeakSet<LeasedMessage>();
  /** Tells the server which leases would end in the same crash. */
  readonly #receiveIdPrefix = `highwater-worker/${randomUUID()}/`;
  readonly #concurrency: number;
  readonly #inbox?: Inbox;
  #unsettled: { outcome: Settlement; leasedUntil: number }[] = [];
  /** A job keeps its slot until it is settled, so that a crash of the next one cannot repeat it. */
  #slotsUsed = 0;
  /** After a job that ran alone, the other jobs of the same crash probably come next. */
  #ranAlone = false;
  #receiving = false;
  #hasTurn = false;
  #onSlotFreed = (): void => {};
  #settings?: Settings;
  #settingsReadAt = 0;
  /** Each doubles the time that the next one gets, in case all nodes are only slow. A success resets this. */
  #failedExtensions = 0;
  #tickedAt = performance.now();
  #giveUpAt = performance.now() + STOP_MS;
  #fatal?: { error: unknown };

  constructor(
    queue: string,
    private readonly transport: Transport,
    private readonly handler: Handler,
    private readonly options: WorkOptions,
  ) {
    if (options.inbox !== undefined) this.#inbox = new Inbox(queue, options.inbox);
    this.#concurrency = options.concurrency ?? 1;
    if (!Number.isInteger(this.#concurrency) || this.#concurrency < 1) {
      throw new RangeError("concurrency must be a whole number of at least 1");
    }
    if (!((options.timeoutSeconds ?? 1) > 0)) throw new RangeError("timeoutSeconds must be above 0; omit it for no timeout");
    setMaxListeners(0, this.#ended.signal, this.#stop.signal);
  }

  async run(): Promise<void> {
    const { signal, handleSigterm = true } = this.options;
    if (signal?.aborted) return;
    const stop = (): void => this.#stop.abort();
    signal?.addEventListener("abort", stop);
    const forgetSigterm = handleSigterm ? onSigterm(stop) : undefined;
    const timer = setInterval(() => this.tick(), TICK_MS);
    QueueWorker.#workers.add(this);
    await Promise.race([this.drain(), once(this.#ended.signal, "abort")]);
    QueueWorker.#workers.delete(this);
    this.#ended.abort();
    clearInterval(timer);
    forgetSigterm?.();
    signal?.removeEventListener("abort", stop);
    if (this.#fatal) throw this.#fatal.error;
  }

  private async drain(): Promise<void> {
    await this.receiveLoop().catch((error) => this.fail(error));
    while (this.#slotsUsed > 0) await this.slotFreed();
  }

  /** Runs the handler, and settles its message. */
  private async handle(job: Running): Promise<void> {
    const { message, controller } = job;
    // Not enumerable, so that the message can still be cloned and serialized.
    const argument = Object.defineProperty({ ...message }, "signal", { get: () => controller.signal }) as Job;
    let outcome: Settlement = { message, op: "ack" };
    const call = (): unknown => this.handler.call(undefined, argument);
    try {
      if (!this.#inbox) await call();
      else if (!(await this.#inbox.apply(message, call, this.progressOf(job)))) outcome = { message, op: "release" };
    } catch (error) {
      // A fenced or full database would fail every message until it is dead.
      const stopped = this.#inbox?.stopped(error);
      if (stopped) {
        this.fail(stopped);
        this.releaseAll(stopped);
      }
      if (!job.cancellation) outcome = this.outcomeOf(message, error);
    }
    this.finish(job, job.cancellation ?? outcome);
  }

  private progressOf(job: Running): Progress {
    return {
      cancelled: job.controller.signal,
      stopping: this.#stop.signal,
      report: (error) => this.report(error),
      setWaiting: (waiting) => {
        job.waiting = waiting;
        job.timeoutAt = waiting ? Infinity : performance.now() + (this.options.timeoutSeconds ?? Infinity) * 1000;
      },
    };
  }

  private releaseAll(reason: Error): void {
    for (const job of this.#running) {
      job.cancellation ??= { message: job.message, op: "release" };
      job.controller.abort(reason);
    }
  }

  private outcomeOf(message: LeasedMessage, error: unknown): Settlement {
    if (error instanceof Snooze) return { message, op: "snooze", delaySeconds: error.seconds };
    if (error instanceof RetryAfter) return { message, op: "nack", delaySeconds: error.seconds, reason: error.message };
    this.report(error);
    if (error instanceof PermanentFailure) return { message, op: "dead-letter", reason: error.message || "failed permanently" };
    return this.failure(message, describe(error));
  }

  private failure(message: LeasedMessage, reason: string): Settlement {
    const delaySeconds = this.#settings?.retryDelay ? undefined : backoffSeconds(message.attempts);
    return { message, op: "nack", delaySeconds, reason };
  }

  /** Only the first call counts. Jobs that finish in one turn of the event loop share a request. */
  private finish(job: Running, outcome: Settlement): void {
    if (!this.#running.delete(job)) return;
    this.#unsettled.push({ outcome, leasedUntil: job.leasedUntil });
    if (this.#unsettled.length === 1) setImmediate(() => void this.flush());
  }

  private async flush(): Promise<void> {
    const batch = this.#unsettled.map(({ outcome }) => outcome);
    const leasedUntil = Math.max(...this.#unsettled.map((job) => job.leasedUntil));
    this.#unsettled = [];
    try {
      const results = await this.settleWithinLeases(batch, leasedUntil);
      for (const { message, op } of batch.filter((_, index) => !results[index])) {
        const detail = `cannot ${op} message ${(message as LeasedMessage).id}: its lease has ended`;
        this.report(new QueueError("stale_token", detail, 410, false));
      }
    } catch (error) {
      this.report(error);
    }
    this.#slotsUsed -= batch.length;
    this.#onSlotFreed();
  }

  /** A finished job outlasts an outage for as long as a running one does, unless the worker is stopping. */
  private async settleWithinLeases(batch: Settlement[], leasedUntil: number): Promise<boolean[]> {
    for (;;) {
      try {
        return await this.settleBatch(batch);
      } catch (error) {
        const mayRetry = error instanceof QueueError && error.transient && performance.now() < leasedUntil;
        if (!mayRetry || !(await pause(error.retryAfterMs, this.#stop.signal))) throw error;
        this.report(error);
      }
    }
  }

  private async settleBatch(batch: Settlement[]): Promise<boolean[]> {
    try {
      return await this.settleOrRetake(batch, { cancel: this.#ended.signal });
    } catch (error) {
      // An older server rejects the whole batch for one snooze.
      if (!(error instanceof QueueError && [400, 409].includes(error.status) && batch.some(({ op }) => op === "snooze"))) throw error;
      this.report(error);
      return this.settleBatch(batch.map((one) => (one.op === "snooze" ? { ...one, op: "nack" } : one)));
    }
  }

  /** Resolves for each job whether its lease was still valid, or could be retaken. */
  private async settleOrRetake(batch: Settlement[], given: Retries, failures = 0, shared: boolean[] = []): Promise<boolean[]> {
    const leaseSeconds = this.options.leaseSeconds ?? this.#settings?.leaseSeconds ?? Infinity;
    // A node that hangs must leave time for another before the lease ends.
    const retries = { ...given, failoverMs: this.extensionIntervalMs(leaseSeconds) * 2 ** failures };
    const messages = batch.map(({ message }) => message as LeasedMessage);
    // An extension may retake a message meanwhile. With the same old token, both get the same new one.
    const leases = messages.map(({ lease }) => lease);
    const marked = (one: Settlement, index: number): Settlement => (shared[index] ? { ...one, message: `${messages[index].lease}.shared` } : one);
    const results = await settle(this.transport, batch.map(marked), retries);
    if (!this.#settings?.retakeSeconds || results.every(Boolean)) return results;
    const jobs = new Map([...this.#running].map((job) => [job.message, job]));
    for (const [index, message] of messages.entries()) {
      const job = jobs.get(message);
      // A new primary holds retakes until a hung one is fenced, and delivers nothing for this long.
      if (job && !results[index]) job.leasedUntil = Math.max(job.leasedUntil, job.renewedAt + this.#settings.retakeSeconds * 1000);
    }
    for (const [index, message] of messages.entries()) {
      if (results[index] || this.#cancelled.has(message)) continue;
      const lease = await retake(this.transport, { ...message, lease: leases[index] }, leaseSeconds, retries);
      if (lease === undefined) continue;
      message.lease = lease;
      const job = jobs.get(message);
      if (job) {
        job.renewedAt = performance.now();
        job.leasedUntil = job.renewedAt + leaseSeconds * 1000;
      }
      [results[index]] = await settle(this.transport, [marked(batch[index], index)], retries);
    }
    return results;
  }

  /** Only an extension shows that the primary has changed, so several fit into the period for retakes too. */
  private extensionIntervalMs(leaseSeconds: number): number {
    return (Math.min(leaseSeconds, this.#settings?.retakeSeconds ?? Infinity) * 1000) / 3;
  }

  private slotFreed(): Promise<void> {
    return new Promise((resolve) => (this.#onSlotFreed = resolve));
  }

  private async receiveLoop(): Promise<void> {
    const { signal } = this.#stop;
    let receivedAt = performance.now();
    let outboxWasEmpty = false;
    while (!signal.aborted) {
      const used = this.#slotsUsed;
      if (used >= this.#concurrency) {
        await this.slotFreed();
        continue;
      }
      if (this.#inbox?.isStandby()) {
        if (this.options.untilEmpty) throw new QueueError("unavailable", "the inbox is a standby; run the worker on the writer", 0, false);
        await pause(TICK_MS, signal);
        continue;
      }
      if (this.isPaused()) {
        await pause(TICK_MS, signal);
        receivedAt = performance.now();
        continue;
      }
      try {
        this.#receiving = true;
        const { received, withheld } = await this.receive(this.#ranAlone ? 1 : Math.min(this.#concurrency - used, BATCH_MAX));
        if (received > 0 || !this.options.untilEmpty) {
          receivedAt = performance.now();
          outboxWasEmpty = false;
        } else if (used > 0) {
          // Settling a job can make another message ready.
          if (this.#slotsUsed === used) await Promise.race([this.slotFreed(), pause(TICK_MS)]);
        } else if (withheld || (await this.isRateLimited())) {
          await pause(TICK_MS, signal);
        } else if (!this.#inbox || outboxWasEmpty) {
          return;
        } else if (!this.#inbox.hasUnsent()) {
          // The last row may have arrived since the receive.
          outboxWasEmpty = true;
        } else if (performance.now() - receivedAt < OUTBOX_WAIT_MS) {
          await pause(TICK_MS, signal);
        } else {
          throw new QueueError("unavailable", "the outbox holds messages for this queue; see the database's status", 0, false);
        }
      } catch (error) {
        if (!(error instanceof QueueError && error.transient)) throw error;
        this.report(error);
        await pause(error.retryAfterMs, signal);
      } finally {
        this.#receiving = false;
        this.#hasTurn = false;
      }
    }
  }

  /** Whether ready messages wait only for the delivery rate, for a server that does not say what it withholds. */
  private async isRateLimited(): Promise<boolean> {
    if (this.options.groups?.length || !this.#settings?.maxDeliveriesPerSecond) return false;
    const retries = { signal: this.#stop.signal, cancel: this.#ended.signal };
    const { paused, stats } = await this.transport.request<Settings>("GET", "", undefined, retries);
    return !paused && stats.ready > stats.blocked;
  }

  private async receive(max: number): Promise<{ received: number; withheld: boolean }> {
    const { signal } = this.#stop;
    const retries = { signal, cancel: this.#ended.signal };
    if (!this.#settings || performance.now() - this.#settingsReadAt > SETTINGS_AGE_MS_MAX) {
      this.#settings = await this.transport.request<Settings>("GET", "", undefined, retries);
      this.#settingsReadAt = performance.now();
    }
    const { groups, untilEmpty, timeoutSeconds } = this.options;
    const leaseSeconds = this.options.leaseSeconds ?? this.#settings.leaseSeconds;
    const waitSeconds = untilEmpty ? 0 : POLL_SECONDS;
    const request = { max, waitSeconds, leaseSeconds, groups };
    const isShared = this.others().length > 0;
    const idPrefix = this.#receiveIdPrefix + (isShared ? "shared/" : "");
    // A node may hang after the leases have begun. Another must return them, and extend them, before they end.
    const requestedAt = performance.now();
    const failoverMs = Math.min(1000 * (waitSeconds + leaseSeconds / 3), RECEIVE_FAILOVER_MS_MAX);
    // A stop must release those too, or they lose an attempt without having run.
    const { messages, withheld, runAlone, aloneSeconds } = await receive(this.transport, request, { ...retries, failoverMs, recovers: true }, idPrefix);
    const mayStart = !this.isPaused();
    // A server that sends no limit may reject a marked token.
    const mayShare = Boolean(aloneSeconds);
    const now = performance.now();
    let alone: Running | undefined;
    for (const message of messages) {
      const job: Running = {
        message,
        controller: new AbortController(),
        leaseSeconds,
        renewedAt: now,
        leasedUntil: now + leaseSeconds * 1000,
        extendAt: requestedAt + this.extensionIntervalMs(leaseSeconds),
        timeoutAt: now + (timeoutSeconds ?? Infinity) * 1000,
        mayShare,
        markedShared: mayShare && isShared,
      };
      this.#slotsUsed += 1;
      this.#running.add(job);
      if (mayStart && runAlone.length === 0) this.start(job);
      else if (mayStart && message.id === runAlone[0]) alone = job;
      // If it waited here, the other job's crash would cost it an attempt.
      else this.finish(job, { message, op: "release" });
    }
    this.#ranAlone = alone !== undefined;
    if (alone) await this.runAlone(alone, 1000 * (aloneSeconds ?? Math.min(Math.max(leaseSeconds, ALONE_SECONDS_MIN), ALONE_SECONDS_MAX)));
    return { received: messages.length, withheld };
  }

  private start(job: Running): void {
    if (job.cancellation || this.#stop.signal.aborted) this.finish(job, { message: job.message, op: "release" });
    else void this.handle(job);
  }

  /**
   * Starts a job that may crash the process once every other is settled, and resolves when it is settled too.
   * Each wait ends after `limitMs`, because jobs may wait for each other.
   */
  private async runAlone(job: Running, wantedMs: number): Promise<void> {
    const limitMs = this.others().length > 0 ? Math.min(wantedMs, SHARED_TURN_MS_MAX) : wantedMs;
    const progress = this.progressOf(job);
    const log = (state: string): void => {
      console.warn(`highwater: message ${job.message.id} ${state}`);
    };
    log("may have crashed a worker; pausing receives to run it alone");
    progress.setWaiting(true);
    this.#hasTurn = true;
    const { mayShare } = job;
    await this.awaitMark(job);
    const isAlone = (): boolean => this.#slotsUsed <= 1 && this.others().every((other) => !other.#receiving && other.#slotsUsed === 0);
    if (!(await this.until(() => isAlone() || this.#stop.signal.aborted, limitMs))) log("starts beside jobs that are still running");
    if (isAlone()) job.mayShare = false;
    await this.awaitMark(job);
    progress.setWaiting(false);
    this.start(job);
    if (!(await this.until(() => this.#slotsUsed === 0, limitMs))) log("or an earlier one is still running; resuming receives");
    job.mayShare = mayShare;
    await this.awaitMark(job);
  }

  private others(): QueueWorker[] {
    return [...QueueWorker.#workers].filter((worker) => worker !== this);
  }

  private isPaused(): boolean {
    return this.others().some((other) => other.#hasTurn);
  }

  private isShared(job: Running): boolean {
    return job.mayShare && this.others().length > 0;
  }

  /** Waits until an extension has told the server whether other workers' jobs may run beside this one. */
  private async awaitMark(job: Running): Promise<void> {
    while (this.#running.has(job) && !job.cancellation && job.markedShared !== this.isShared(job)) {
      if (job.extendAt !== Infinity) job.extendAt = performance.now();
      await pause(TICK_MS);
    }
  }

  /** Resolves whether the condition became true in time. */
  private async until(condition: () => boolean, limitMs: number): Promise<boolean> {
    const deadline = performance.now() + limitMs;
    while (!condition() && performance.now() < deadline && !this.#ended.signal.aborted) {
      await Promise.race([this.slotFreed(), pause(TICK_MS)]);
    }
    return condition();
  }

  private tick(): void {
    const now = performance.now();
    const stalled = now - this.#tickedAt > STALL_MS;
    this.#tickedAt = now;
    for (const job of this.#running) {
      // The server extends an expired lease unless the message was delivered again.
      if (stalled) job.leasedUntil = Math.max(job.leasedUntil, now + STALL_MS);
      if (now >= job.timeoutAt) this.cancel(job, "TimeoutError", `timed out after ${this.options.timeoutSeconds} s`);
      else if (now >= job.leasedUntil) this.cancel(job, "AbortError", "the lease was lost");
      if (job.cancellation && now >= job.timeoutAt + GRACE_MS) {
        this.report(new Error(`the handler of message ${job.message.id} ignores its signal and is left running`));
        this.finish(job, job.cancellation);
      }
    }
    const due = [...this.#running].filter((job) => job.extendAt <= now);
    if (due.length > 0) void this.extend(due);
    const handling = [...this.#running].some((job) => !job.waiting);
    if (stalled || handling || !this.#stop.signal.aborted) this.#giveUpAt = now + STOP_MS;
    else if (now >= this.#giveUpAt) this.giveUp();
  }

  private giveUp(): void {
    if (this.#slotsUsed > 0) this.report(new Error(`stopping without the server: ${this.#slotsUsed} messages may be delivered again`));
    this.#ended.abort();
    this.releaseAll(new DOMException("the worker has stopped", "AbortError"));
  }

  private async extend(jobs: Running[]): Promise<void> {
    const requestedAt = performance.now();
    const shared = jobs.map((job) => this.isShared(job));
    for (const [index, job] of jobs.entries()) {
      job.extendAt = Infinity;
      if (job.markedShared !== shared[index]) job.markedShared = undefined;
    }
    const extensions = jobs.map(({ message, leaseSeconds }): Settlement => ({ message, op: "extend", leaseSeconds }));
    try {
      // One attempt, so that no retry outlives the jobs. A later tick repeats it.
      const results = await this.settleOrRetake(extensions, { signal: AbortSignal.abort(), cancel: this.#ended.signal }, this.#failedExtensions, shared);
      this.#failedExtensions = 0;
      for (const [index, job] of jobs.entries()) {
        if (results[index]) {
          job.markedShared = shared[index];
          job.renewedAt = Math.max(job.renewedAt, requestedAt);
          job.leasedUntil = job.renewedAt + job.leaseSeconds * 1000;
          job.extendAt = requestedAt + this.extensionIntervalMs(job.leaseSeconds);
        } else if (this.#running.has(job)) this.cancel(job, "AbortError", "the lease was lost");
      }
    } catch (error) {
      this.#failedExtensions += 1;
      if (jobs.some((job) => this.#running.has(job))) this.report(error);
      for (const job of jobs) job.extendAt = requestedAt + Math.min(job.leaseSeconds * 100, 1000);
    }
  }

  private cancel(job: Running, name: "AbortError" | "TimeoutError", reason: string): void {
    if (job.cancellation) return;
    job.cancellation = this.failure(job.message, reason);
    this.#cancelled.add(job.message);
    const error = new DOMException(`message ${job.message.id}: ${reason}`, name);
    this.report(error);
    job.controller.abort(error);
  }

  private report(error: unknown): void {
    if (this.#ended.signal.aborted) return;
    try {
      (this.options.onError ?? console.error)(error);
    } catch (thrown) {
      this.fail(thrown);
    }
  }

  private fail(error: unknown): void {
    this.#fatal ??= { error };
    this.#stop.abort();
  }
}
