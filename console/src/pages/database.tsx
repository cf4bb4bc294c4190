import type { VNode } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { api, useApi, useLoaded } from "../api";
import type { Group } from "../durability";
import { Prose } from "../prose";
import { deleteDatabase } from "../stored/deletion";
import { type Database, list, ownerOf } from "../stored/listing";
import { Badge, Card, Facts, Form, Link, bytes, count, duration, listed, time } from "../ui";
import { describeLag, useOffsite } from "./backup";
import { History } from "./database-history";
import { PendingJobs } from "./database-jobs";
import { describeCommit, describeRetention, leaveDeleted, restorable } from "./database-parts";
import { DirectoryPage } from "./directory";

interface Writers {
  writers: { epoch: number; lineage: string; claimed_ms: number | null }[];
  group: number;
}

const POLL_MS = 2000;

/** The server does not record when a commit arrived, so this watches for the next one. */
function WriterLag({ database }: { database: Database }): VNode {
  const seen = useRef(database.last?.commit);
  const [text, setText] = useState("no commit has arrived since this page was opened");
  useEffect(() => {
    const { last } = database;
    if (last?.time_ms && last.commit !== seen.current) {
      const seconds = Math.max(1, Math.ceil((Date.now() - last.time_ms) / 1000));
      setText(`commit ${count(last.commit)} arrived within ${duration(seconds * 1000)}`);
    }
    seen.current = last?.commit;
  }, [database]);
  return <>{text}</>;
}

function ReplicaLag({ group }: { group: number }): VNode {
  const { data, error } = useApi<{ groups: Group[] }>("/v1/admin/cluster", 5000);
  const badges = data?.groups.find(({ id }) => id === group)?.replicas.map(({ node, up, lag }) => (
    <Badge tone={!up ? "bad" : lag ? "warn" : "good"}>node {node}: {!up ? "down" : lag ? `${count(lag)} behind` : "up to date"}</Badge>
  ));
  return <>{error?.message ?? badges}</>;
}

function Machines({ database }: { database: Database }): VNode {
  const badges = database.copies?.map(({ host, role, writer, live, lag_bytes, error }) => {
    const state = error ?? (!live ? "not running" : lag_bytes ? `${bytes(lag_bytes)} behind` : "up to date");
    return <Badge tone={error ? "bad" : !live || lag_bytes ? "warn" : "good"}>{host} ({writer ? "writer" : role}): {state}</Badge>;
  });
  return <>{badges}</>;
}

function BackupLag(): VNode {
  const { data, error } = useOffsite();
  return <a href="#backup">{error?.message ?? (data && describeLag(data.node.offsite))}</a>;
}

function describeWriter({ epoch, source, copies }: Database, { writers: [writer] }: Writers): string {
  // A branch has its source's epoch until it is first written.
  if (!writer && (source || !epoch)) return "none in its retained history";
  const host = copies?.find((copy) => copy.writer)?.host;
  return `${host ? `${host}, with` : "the file whose status shows"} epoch ${epoch}${writer?.claimed_ms ? `, since ${time(writer.claimed_ms)}` : ""}`;
}

function Delete({ database: { path, stored_bytes, branches }, directory }: { database: Database; directory?: string }): VNode {
  const lacking = directory ? ` A restore of the directory ${directory} will lack it, and a program that runs there may be stopped.` : "";
  const kept = branches.length ? ` These branches keep working: ${listed(branches)}.` : "";
  const confirm = `Permanently delete the database ${path} and its history (${bytes(stored_bytes)})? Its files stop replicating.${lacking}${kept}`;
  return <Form submit="Delete database" confirm={confirm} typed={path} action={() => deleteDatabase(path).then(leaveDeleted)} />;
}

function Details({ database, admin }: { database: Database; admin: boolean }): VNode {
  const url = `/v1/databases/writers?path=${encodeURIComponent(database.path)}`;
  const { data, error } = useLoaded(`${url} ${database.epoch}`, () => api<Writers>("GET", url));
  // The earlier writers stay while those of a new epoch load, so that the page does not jump.
  const latest = useRef(data);
  latest.current = data ?? latest.current;
  const writers = latest.current;
  const lineages = writers?.writers.map(({ lineage }) => lineage);
  return (
    <>
      <Card title="Writer and lag">
        <Facts of={{
          Writer: error?.message ?? (writers ? describeWriter(database, writers) : "Loading…"),
          Machines: Boolean(database.copies?.length) && <Machines database={database} />,
          "Writer to server": <WriterLag database={database} />,
          "Server's replicas": admin && writers && <ReplicaLag group={writers.group} />,
          "Off-site backup": admin && <BackupLag />,
        }} />
        <p class="muted">Only the writer knows the commits and jobs that it has not sent yet. Run <code>highwater db status FILE</code> on its machine.</p>
      </Card>
      {lineages?.length === 0 && <Card title="Pending jobs"><p class="muted">Unknown: the recent history names no writer whose jobs could be found.</p></Card>}
      {lineages && lineages.length > 0 && <PendingJobs lineages={lineages} accounts={admin && database.owner ? [database.owner, ""] : [""]} />}
      <History database={database} />
    </>
  );
}

export function DatabasePage({ name, admin }: { name: string; admin: boolean }): VNode {
  const found = useLoaded(name, () => list({ path: name }), POLL_MS);
  if (found.data?.directories.has(name)) return <DirectoryPage path={name} admin={admin} />;
  const directory = found.data && ownerOf(found.data, name);
  const database = found.data?.databases[0];
  if (!database) return <Card title={`Database ${name}`} of={found}><p class="muted">There is no such database.</p></Card>;
  const contents = {
    "Last commit": describeCommit(database.last),
    Size: `${bytes(database.database_bytes)}; ${bytes(database.stored_bytes)} stored with its history`,
    Snapshot: describeCommit(database.snapshot),
    "Can be restored": `${restorable(database)}; history is kept ${describeRetention(database.retention_ms)}`,
    Expires: database.expires_at_ms && time(database.expires_at_ms),
  };
  return (
    <>
      <Card title={`Database ${name}`} of={found}>
        {database.error && <p role="alert" class="bad"><Prose text={database.error} /></p>}
        <Facts of={{
          Account: admin && database.owner ? <Link page="accounts" to={database.owner} /> : (database.owner ?? "none"),
          ...(database.error ? { Branches: listed(database.branches) } : contents),
          Directory: directory && <Link page="databases" to={directory} />,
          "Branch of": database.source && <Link page="databases" to={database.source} />,
        }} />
      </Card>
      {!database.deleted && <Details database={database} admin={admin} />}
      {!database.deleted && <Card title="Delete"><Delete database={database} directory={directory} /></Card>}
    </>
  );
}
