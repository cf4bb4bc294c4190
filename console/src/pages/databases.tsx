import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { api, streamUrl, useApi } from "../api";
import { Badge, Card, Facts, Form, Link, Search, Table, ago, bytes, count, duration, time, usePages } from "../ui";

interface Commit {
  commit: number;
  time_ms: number | null;
}

interface Database {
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
  error?: string | null;
}

interface Page {
  databases: Database[];
  cursor: string | null;
}

const commit = (at?: Commit | null): string => (!at ? "none" : at.time_ms ? `${ago(at.time_ms)} (commit ${count(at.commit)})` : `commit ${count(at.commit)}`);
const restorable = ({ oldest }: Database): string => (!oldest ? "–" : oldest.time_ms ? `since ${time(oldest.time_ms)}` : `since commit ${oldest.commit}`);
const links = (paths: string[]): VNode => <div class="row">{paths.map((path) => <Link page="databases" to={path} />)}</div>;

function List({ prefix }: { prefix: string }): VNode {
  const [page, pager] = usePages();
  const { data, error } = useApi<Page>(`/v1/databases?prefix=${encodeURIComponent(prefix)}${page}`, 5000);
  const rows = data?.databases.toSorted((a, b) => a.path.localeCompare(b.path)).map((database) => [
    <><Link page="databases" to={database.path} /> {database.source && <Badge tone="warn">branch</Badge>}</>,
    database.owner ?? "–",
    database.error ? <span class="bad">{database.error}</span> : commit(database.last),
    bytes(database.database_bytes),
    commit(database.snapshot),
    restorable(database),
    count(database.branches.length),
  ]);
  const empty = data ? "No databases here. `highwater db bind FILE PATH` creates one." : error ? "" : "Loading…";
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

/** Quotes a word for a POSIX shell. */
const quote = (word: string): string => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

function Restore({ database }: { database: Database }): VNode {
  const [chosen, setChosen] = useState("");
  const at = new Date(chosen);
  const flag = Number.isNaN(at.getTime()) ? [] : ["--at", at.toISOString()];
  const command = ["highwater", "db", "restore", ...flag, location.origin + streamUrl(database.path), "restored.db"].map(quote).join(" ");
  const copy = async (): Promise<string> => {
    if (!navigator.clipboard) throw new Error("The browser allows copying only over HTTPS. Select the command instead.");
    await navigator.clipboard.writeText(command);
    return "Copied.";
  };
  return (
    <Card title="Restore">
      <Form submit="Copy command" action={copy}>
        <label>Time (yours; empty for the last commit) <input type="datetime-local" step={1} onInput={(event) => setChosen(event.currentTarget.value)} /></label>
      </Form>
      {at.getTime() < (database.oldest?.time_ms ?? 0) && <p class="warn">That is before the oldest commit that can be restored.</p>}
      <pre class="command" tabIndex={0} aria-label="Restore command">{command}</pre>
    </Card>
  );
}

function NewBranch({ source }: { source: string }): VNode {
  const create = async (field: (name: string) => string): Promise<string> => {
    const time_ms = field("at") ? new Date(field("at")).getTime() : undefined;
    const made = await api<{ path: string; commit: number }>("POST", "/v1/databases", { path: field("path").replace(/^\/+/, ""), source, time_ms });
    return `Created ${made.path} from commit ${made.commit}.`;
  };
  return (
    <Card title="New branch">
      <Form submit="Create branch" action={create}>
        <label class="wide">Path <input name="path" required placeholder={`${source}-preview`} /></label>
        <label>From (empty for the last commit) <input name="at" type="datetime-local" step={1} /></label>
      </Form>
      <p class="muted">A branch is a writable copy. It copies no pages, never affects its source, and sends no jobs until its outbox is enabled.</p>
    </Card>
  );
}

export function DatabasePage({ name }: { name: string }): VNode {
  const found = useApi<Page>(`/v1/databases?path=${encodeURIComponent(name)}`, 3000);
  const database = found.data?.databases[0];
  return (
    <>
      <Card title={`Database ${name}`} of={found}>
        {database?.error && <p role="alert" class="bad">{database.error}</p>}
        {database ? (
          <Facts of={{
            Account: database.owner ?? "none",
            "Last commit": commit(database.last),
            Size: `${bytes(database.database_bytes)}; ${bytes(database.stored_bytes)} stored with its history`,
            Snapshot: commit(database.snapshot),
            "Can be restored": `${restorable(database)}; history is kept ${database.retention_ms == null ? "for ever" : `for ${duration(database.retention_ms)}`}`,
            "Branch of": database.source && links([database.source]),
            Branches: database.branches.length ? links(database.branches) : "none",
          }} />
        ) : <p class="muted">There is no such database.</p>}
      </Card>
      {database && <Restore database={database} />}
      {database && <NewBranch source={name} />}
    </>
  );
}
