// What a spool's two numbers promise.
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

const NO_WITNESS =
  "With a node lost, sends and receives fail, because two nodes then have no majority. Add a witness with `highwater cluster join --witness`.";

export function promises(replicas: number, sync: number, needsWitness: boolean): Verdict[] {
  if (!(replicas >= 1 && sync >= 0 && sync < replicas)) return [["bad", "numSync must be between 0 and numReplicas − 1."]];
  if (replicas === 1) {
    return [["warn", "A write is on one node."], ["bad", "If that node is down, the spool waits for it. If its disk is lost, so is the data."]];
  }
  return [
    [sync ? "good" : "warn", `A write is on at least ${sync + 1} of ${replicas} nodes when it is acknowledged.`],
    sync ? ["good", "Losing a node loses no acknowledged write."] : ["bad", "Losing the primary can lose the latest acknowledged writes."],
    needsWitness ? ["bad", NO_WITNESS] : withNodeLost(replicas, sync),
  ];
}

function withNodeLost(replicas: number, sync: number): Verdict {
  return replicas >= sync + 2
    ? ["good", "With a node lost, sends and settles continue."]
    : ["warn", "With a node lost, sends and settles wait until it is back or replaced. Receives continue."];
}
