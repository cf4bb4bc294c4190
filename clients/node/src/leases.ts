// The two requests that a queue and its worker share.

import { randomUUID } from "node:crypto";
import { BATCH_MAX, decodeMessage, encodeSettlement, type Encoded, type LeasedMessage, type Settlement } from "./messages.js";
import { QueueError, type Retries, type Transport } from "./transport.js";

export interface ReceiveOptions {
  /** Defaults to 1. */
  max?: number;
  /** How long to wait for the first message. */
  waitSeconds?: number;
  leaseSeconds?: number;
  /** Only messages of these groups. */
  groups?: string[];
}

interface Received<T> {
  messages: T[];
  /** Whether there are none because a delivery limit withholds the ready ones. */
  withheld: boolean;
  /** The IDs of the messages that may crash a worker. */
  runAlone: string[];
  /** For how long the first of those runs alone. */
  aloneSeconds?: number;
}

export async function receive(transport: Transport, options: ReceiveOptions, retries?: Retries, idPrefix = ""): Promise<Received<LeasedMessage>> {
  // The ID lets a retry recover the leases of a lost response.
  const body = { ...options, receiveId: idPrefix + randomUUID() };
  const { messages, withheld = false, runAlone = [], aloneSeconds } = await transport.request<Received<Encoded<LeasedMessage>>>("POST", "/receive", body, retries);
  return { messages: messages.map((message) => decodeMessage<LeasedMessage>(message)), withheld, runAlone, aloneSeconds };
}

export async function settle(transport: Transport, settlements: Settlement[], retries?: Retries): Promise<boolean[]> {
  const settled: boolean[] = [];
  for (let start = 0; start < settlements.length; start += BATCH_MAX) {
    const operations = settlements.slice(start, start + BATCH_MAX).map(encodeSettlement);
    const { results } = await transport.request<{ results: { status: number }[] }>("POST", "/settle", { operations }, retries);
    settled.push(...results.map(({ status }) => status === 204));
  }
  return settled;
}

/** A new lease for a running message whose lease ended with its primary, unless it is too late. */
export async function retake(transport: Transport, message: LeasedMessage, leaseSeconds: number, retries: Retries): Promise<string | undefined> {
  const { id, sentAt, lease } = message;
  try {
    return (await transport.request<{ lease: string }>("POST", "/retake", { id, sentAt, lease, leaseSeconds }, retries)).lease;
  } catch (error) {
    if (error instanceof QueueError && error.code === "stale_token") return undefined;
    throw error;
  }
}
