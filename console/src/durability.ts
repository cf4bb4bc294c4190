// What a spool's two numbers promise, and what the loss of a node would cost now.
import type { Tone } from "./ui";

export interface Spool {
  name: string;
  numReplicas: number;
  numSync: number;
  epoch: number;
  primary: number | null;
  state: string;
  writable: boolean;
  needCopies: number;
  haveCopies: number;
  copies: { node: number; role: string; state: string; confirmedLsn: number; lag: number }[];
  history: { epoch: number; at: string; possibleLoss: boolean }[];
}

export interface Group {
  id: number;
  leader: number | null;
  voters: number[];
  replicas: { node: number; up: boolean; lag: number }[];
}

export type Verdict = [Tone, string];

export function promises(replicas: number, sync: number): Verdict[] {
  if (!(replicas >= 1 && sync >= 0 && sync < replicas)) return [["bad", "numSync must be between 0 and numReplicas − 1."]];
  if (replicas === 1) {
    return [["warn", "A write is on one node."], ["bad", "If that node is down, the spool waits for it. If its disk is lost, so is the data."]];
  }
  return [
    [sync ? "good" : "warn", `A write is on at least ${sync + 1} of ${replicas} nodes when it is acknowledged.`],
    sync ? ["good", "Losing a node loses no acknowledged write."] : ["bad", "Losing the primary can lose the latest acknowledged writes."],
    replicas >= sync + 2
      ? ["good", "With a node lost, sends and settles continue."]
      : ["warn", "With a node lost, sends and settles wait until it is back or replaced. Receives continue."],
  ];
}

export function spoolRisk(spool: Spool, node: number): Verdict[] {
  if (!spool.copies.some((copy) => copy.node === node)) return [];
  const others = spool.copies.filter((copy) => copy.node !== node);
  const up = others.filter((copy) => copy.state === "active");
  const risk = (tone: Tone, text: string): Verdict[] => [[tone, `Spool ${spool.name}: ${text}`]];
  if (others.every((copy) => copy.state === "rebuilding")) return risk("bad", "this is its only copy.");
  if (spool.primary === node && spool.numSync === 0) {
    const lag = Math.min(...(up.length ? up : others).map((copy) => copy.lag));
    return risk(lag ? "bad" : "warn", `the latest writes can be lost (${lag} at the last report).`);
  }
  if (spool.primary === node && up.length < spool.numReplicas - spool.numSync) return risk("warn", "nothing lost, but too few copies to elect a primary.");
  return up.length <= spool.numSync ? risk("warn", "nothing lost, but writes would wait.") : [];
}

export function groupRisk(name: string, groups: Group[], node: number): Verdict[] {
  const held = groups.filter((group) => group.voters.includes(node));
  if (held.some((group) => group.voters.length === 1)) return [["bad", `${name}: this is the only copy.`]];
  const left = (group: Group): number => group.replicas.filter((other) => other.up && other.node !== node && group.voters.includes(other.node)).length;
  return held.some((group) => left(group) * 2 <= group.voters.length) ? [["bad", `${name}: no majority would be left.`]] : [];
}
