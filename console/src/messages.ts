// Reading and redriving more messages than one request covers.
import { useEffect, useRef, useState } from "preact/hooks";
import { api } from "./api";
import { count, plural } from "./ui";

export const STATES = ["ready", "leased", "delayed", "dead"] as const;
export type Stats = Record<(typeof STATES)[number] | "sent" | "acked" | "expired" | "oldestReadySeconds" | "waitingWrites", number> & {
  limits?: { name: string; used: number; limit: number; reached: boolean }[];
};

export interface Queue {
  name: string;
  deadLetter?: string | null;
  /** Absent while its spool has no primary. */
  stats?: Stats;
}

export interface Message {
  id: string;
  state: string;
  body: string;
  encoding: string;
  attempts: number;
  attributes: Record<string, string>;
  key: string | null;
  group: string | null;
  priority: number;
  sentAt: string;
  reason: string | null;
  /** For a dead letter in another queue. */
  sourceQueue?: string;
  sourceAttempts?: number;
  origin?: { source: string; sequence: [number, number] };
}

export interface MessagePage {
  messages: Message[];
  cursor: string | null;
}

interface Task {
  id: string;
  state: string;
  moved: number;
  skipped: number;
  reason: string | null;
}

const POLL_MS = 100;
const BATCH_MAX = 100;
/** A scan pauses after this much, so that a long queue fills neither the link nor the tab's memory unasked. */
const ROUND_MESSAGES = 5000;
const ROUND_CHARACTERS = 32 << 20;

export const queuePath = (name: string): string => `/v1/queues/${encodeURIComponent(name)}`;
export const depth = (stats?: Stats): number => STATES.reduce((sum, state) => sum + (stats?.[state] ?? 0), 0);
export const isDead = (message: Message): boolean => message.state === "dead" || Boolean(message.sourceQueue);

/** Without `account`, the one that is chosen at the top. */
export async function allQueues(account?: string): Promise<Queue[]> {
  const queues: Queue[] = [];
  const query = new URLSearchParams({ limit: "1000", ...(account === undefined ? {} : { account }) });
  for (;;) {
    const page = await api<{ queues: Queue[]; cursor: string | null }>("GET", `/v1/queues?${query}`);
    queues.push(...page.queues);
    if (!page.cursor) return queues;
    query.set("cursor", page.cursor);
  }
}

/** Redrives these dead letters, or all of them, and waits for the outcome. */
export async function redrive(path: string, progress: (text: string) => void, ids?: string[], to?: string): Promise<string> {
  let [moved, skipped, reason] = [0, 0, ""];
  const summary = (): string => `${plural(moved, "message")} redriven`;
  try {
    for (let first = 0; first < (ids?.length ?? 1); first += BATCH_MAX) {
      let task = await api<Task>("POST", `${path}/redrive`, { ids: ids?.slice(first, first + BATCH_MAX), to });
      while (task.state === "running") {
        progress(`${count(moved + task.moved)} so far`);
        await new Promise((resolve) => setTimeout(resolve, POLL_MS));
        task = await api<Task>("GET", `/v1/tasks/${encodeURIComponent(task.id)}`);
      }
      moved += task.moved;
      skipped += task.skipped;
      reason = task.reason ?? reason;
      if (task.state === "cancelled") throw new Error(`the task was cancelled. ${reason}`);
    }
  } catch (error) {
    throw new Error(`Stopped with ${summary()}: ${(error as Error).message}`, { cause: error });
  }
  if (skipped) throw new Error(`${summary()}, and ${count(skipped)} left: ${reason}`);
  return moved ? `${summary()}.` : `There was no dead message to redrive: ${reason}.`;
}

/** A queue to scan, with the parameters of its next page. */
export interface Source {
  queue: string;
  query: Record<string, string>;
}

export interface Scan {
  found: (Message & { source: Source })[];
  scanned: number;
  state: "running" | "paused" | "done";
  error?: string;
  /** Continues after a pause or an error. */
  resume: () => void;
  restart: () => void;
}

/** Reads queues in turns, without leasing, and collects the matches. Starts again when `identity` changes. */
export function useScan(identity: string, sources: () => Promise<Source[]>, matches: (message: Message) => boolean): Scan {
  const [progress, setProgress] = useState<Omit<Scan, "resume" | "restart">>({ found: [], scanned: 0, state: "running" });
  const [restarts, setRestarts] = useState(0);
  const resume = useRef(() => {});
  useEffect(() => {
    let isCurrent = true;
    let pending: Source[] | undefined;
    let found: Scan["found"] = [];
    let scanned = 0;
    const publish = (state: Scan["state"], error?: string): void => {
      if (isCurrent) setProgress({ found, scanned, state, error });
    };
    const round = async (): Promise<void> => {
      publish("running");
      pending ??= await sources();
      const end = scanned + ROUND_MESSAGES;
      let characters = 0;
      while (isCurrent && pending.length && scanned < end && characters < ROUND_CHARACTERS) {
        const source = pending[0];
        const { messages, cursor } = await api<MessagePage>("GET", `${queuePath(source.queue)}/messages?${new URLSearchParams(source.query)}`);
        pending.shift();
        if (cursor) pending.push({ ...source, query: { ...source.query, cursor } });
        found = found.concat(messages.filter(matches).map((message) => ({ ...message, source })));
        scanned += messages.length;
        characters += JSON.stringify(messages).length;
        publish("running");
      }
      publish(pending.length ? "paused" : "done");
    };
    resume.current = () => void round().catch((error: Error) => publish("paused", error.message));
    resume.current();
    return () => {
      isCurrent = false;
    };
  }, [identity, restarts]);
  return { ...progress, resume: () => resume.current(), restart: () => setRestarts((before) => before + 1) };
}
