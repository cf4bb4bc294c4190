import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { useApi } from "../api";
import { Badge, Card, Link, Search, Table, ago, bytes, count, time, usePages } from "../ui";

export interface Commit {
  commit: number;
  time_ms: number | null;
}

export interface Database {
  path: string;
  owner: string | null;
  source: string | null;
  branches: string[];
  database_bytes?: number;
  stored_bytes: number;
  epoch?: number;
  last?: Commit | null;
  snapshot?: Commit | null;
  oldest?: Commit | null;
  retention_ms?: number | null;
  copies?: { id: string; host: string; role: string; writer: boolean; live: boolean; lag_bytes: number; error: string | null }[];
  expires_at_ms?: number | null;
  deleted: boolean;
  error?: string | null;
}

export interface DatabaseList {
  databases: Database[];
  cursor: string | null;
}

const NO_DATABASES = "No databases here. `highwater protect apps/NAME FILE -- COMMAND` creates one.";

export const describeCommit = (at?: Commit | null): string => (!at ? "none" : at.time_ms ? `${ago(at.time_ms)} (commit ${count(at.commit)})` : `commit ${count(at.commit)}`);
export const restorable = ({ oldest }: Database): string => (!oldest ? "–" : oldest.time_ms ? `since ${time(oldest.time_ms)}` : `since commit ${oldest.commit}`);

/** Whether a captured database is being replicated. The end of a copy's ID shows that capture writes it. */
function Protection({ database }: { database: Database }): VNode | null {
  const copies = database.copies ?? [];
  const live = copies.find((copy) => copy.live && copy.role !== "replica");
  const writer = copies.find((copy) => copy.live && copy.writer) ?? live ?? copies.find((copy) => copy.writer);
  if (!writer || !/-(capture|protect)$/.test(writer.id)) return null;
  // The server gives an error to a capture that has vanished without closing.
  if (!writer.live && !writer.error) return <Badge tone="warn">stopped on {writer.host}</Badge>;
  if (!writer.live) return <Badge tone="bad">not protected: not running on {writer.host}</Badge>;
  return <Badge tone={writer.error ? "bad" : "good"}>{writer.error ? "not protected" : "protected"} on {writer.host}{writer.error && `: ${writer.error.split(":")[0]}`}</Badge>;
}

/** For the overview. Listing scans the streams, so it is short and is refreshed rarely. */
export function SomeDatabases(): VNode {
  const loaded = useApi<DatabaseList>("/v1/databases?limit=8", 15_000);
  const rows = loaded.data?.databases.toSorted((a, b) => a.path.localeCompare(b.path)).map((database) => [
    <><Link page="databases" to={database.path} /> <Protection database={database} /></>,
    describeCommit(database.last),
    bytes(database.database_bytes),
  ]);
  return (
    <Card title="Databases" of={loaded}>
      <Table head={["Path", "Last commit", "Size"]} rows={rows} empty={loaded.data?.cursor ? "" : NO_DATABASES} />
      {loaded.data?.cursor && <p><a href="#databases">Show all</a></p>}
    </Card>
  );
}

function List({ prefix }: { prefix: string }): VNode {
  const [page, pager] = usePages();
  const { data, error } = useApi<DatabaseList>(`/v1/databases?prefix=${encodeURIComponent(prefix)}${page}`, 5000);
  const rows = data?.databases.toSorted((a, b) => a.path.localeCompare(b.path)).map((database) => [
    <><Link page="databases" to={database.path} /> {database.source && <Badge tone="warn">branch</Badge>} <Protection database={database} /></>,
    database.owner ?? "–",
    database.error ? <span class="bad">{database.error}</span> : describeCommit(database.last),
    bytes(database.database_bytes),
    describeCommit(database.snapshot),
    restorable(database),
    count(database.branches.length),
  ]);
  const empty = data ? NO_DATABASES : error ? "" : "Loading…";
  return (
    <>
      {error && <p role="alert" class="bad">{error.message}</p>}
      <Table head={["Path", "Account", "Last commit", "Size", "Snapshot", "Can be restored", "Branches"]} rows={rows} empty={empty} />
      {pager(data?.cursor)}
    </>
  );
}

export function DatabasesPage(): VNode {
  const [prefix, setPrefix] = useState("");
  return <Card title="Databases"><Search label="Path starts with" onSearch={setPrefix} /><List key={prefix} prefix={prefix} /></Card>;
}
