// What the pages of databases and directories have in common.
import type { VNode } from "preact";
import type { Commit, Database } from "../stored/listing";
import { captureOf } from "../stored/verdict";
import { Badge, ago, count, duration, time } from "../ui";

export const describeCommit = (at?: Commit | null): string => (!at ? "none" : at.time_ms ? `${ago(at.time_ms)} (commit ${count(at.commit)})` : `commit ${count(at.commit)}`);
export const restorable = ({ oldest }: Database): string => (!oldest ? "–" : oldest.time_ms ? `since ${time(oldest.time_ms)}` : `since commit ${oldest.commit}`);
export const describeRetention = (ms?: number | null): string => (ms == null ? "for ever" : `for ${duration(ms)}`);

export function Protection({ database }: { database: Database }): VNode | null {
  const capture = captureOf(database);
  if (capture.state === "none") return null;
  if (capture.state === "failing") return <Badge tone="bad">not protected: {capture.reason}</Badge>;
  if (capture.state === "stopped") return <Badge tone="warn">stopped on {capture.host}</Badge>;
  return <Badge tone="good">capturing on {capture.host}</Badge>;
}

export function leaveDeleted(warnings: string[]): void {
  if (warnings.length) window.alert(warnings.join("\n"));
  location.assign("#databases");
}
