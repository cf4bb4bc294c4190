import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { api, streamUrl, useApi } from "../api";
import { Command } from "../command";
import type { Commit, Database } from "../stored/listing";
import { Card, Form, Link, Table, bytes, count, time, usePages } from "../ui";

/** With neither field, the last commit. */
interface Point {
  commit?: number;
  time_ms?: number;
}

const describe = ({ commit, time_ms }: Point): string => (commit ? `commit ${count(commit)}` : time_ms ? time(time_ms) : "the last commit");

function Commits({ path, until, chosen, choose }: { path: string; until?: number; chosen?: number; choose: (commit: number) => void }): VNode {
  const [page, pager] = usePages();
  // Not polled: rows that move cannot be chosen.
  const { data, error } = useApi<{ commits: (Commit & { pages: number; bytes: number })[]; cursor: string | null }>(
    `/v1/databases/commits?path=${encodeURIComponent(path)}&limit=10${until ? `&time_ms=${until}` : ""}${page}`,
  );
  const rows = data?.commits.map((one) => [
    <label class="check"><input type="radio" name="commit" aria-label={`Commit ${one.commit}`} checked={one.commit === chosen} onChange={() => choose(one.commit)} /> {count(one.commit)}</label>,
    time(one.time_ms),
    count(one.pages),
    bytes(one.bytes),
  ]);
  return <><Table head={["Commit", "Time", "Pages written", "Size"]} rows={rows} empty={error?.message ?? (data ? "No commits to list." : "Loading…")} />{pager(data?.cursor)}</>;
}

function Restore({ database, point }: { database: Database; point: Point }): VNode {
  const flags = point.commit ? ["--commit", String(point.commit)] : point.time_ms ? ["--at", new Date(point.time_ms).toISOString()] : [];
  const url = location.origin + streamUrl(database.path);
  return (
    <Card title={`Restore to ${describe(point)}`}>
      {(point.time_ms ?? Infinity) < (database.oldest?.time_ms ?? 0) && <p class="warn">That is before the oldest commit that can be restored.</p>}
      <p>{flags.length ? "Write a copy to a new file. The database does not change." : "Restore to a new file. Its first write takes the database over from the current writer."}</p>
      <Command name="restore" words={["db", "restore", ...flags, url, "restored.db"]} />
      {flags.length > 0 && (
        <>
          <p>Or make it the current state, as a new commit that can be undone. A running application must then be restarted.</p>
          <Command name="rollback" words={["db", "rollback", ...flags, url]} />
        </>
      )}
    </Card>
  );
}

function Branches({ database, point }: { database: Database; point: Point }): VNode {
  const create = async (field: (name: string) => string): Promise<string> => {
    const request = { path: field("path").replace(/^\/+/, ""), source: database.path, ...point, expires_seconds: +field("days") * 86_400 || undefined };
    const made = await api<{ path: string; commit: number }>("POST", "/v1/databases", request);
    return `Created ${made.path} from commit ${made.commit}.`;
  };
  return (
    <Card title="Branches">
      <div class="row">{database.branches.map((path) => <Link page="databases" to={path} />)}</div>
      <p class="muted">A new branch is a writable copy as of {describe(point)}. It never affects its source, and sends no jobs until its outbox is enabled.</p>
      <Form submit="Create branch" action={create}>
        <label class="wide">Path <input name="path" required placeholder={`${database.path}-preview`} /></label>
        <label>Delete after (days) <input name="days" type="number" min={1} placeholder="never" /></label>
      </Form>
    </Card>
  );
}

/** The point that is chosen in the history applies to the restore commands and to a new branch. */
export function History({ database }: { database: Database }): VNode {
  const [until, setUntil] = useState<number>();
  const [commit, setCommit] = useState<number>();
  const [resets, setResets] = useState(0);
  const point = commit ? { commit } : { time_ms: until };
  const chooseTime = (text: string): void => {
    setUntil(text ? Math.max(1, new Date(text).getTime()) || undefined : undefined);
    setCommit(undefined);
  };
  const reset = (): void => {
    chooseTime("");
    setResets(resets + 1);
  };
  return (
    <>
      <Card title="History">
        <div class="row toolbar">
          <label>Choose a commit, or a time (yours) <input key={resets} type="datetime-local" step={1} onInput={(event) => chooseTime(event.currentTarget.value)} /></label>
          <button onClick={reset}>Show the latest</button>
        </div>
        <Commits key={`${until} ${resets}`} path={database.path} until={until} chosen={commit} choose={setCommit} />
      </Card>
      <Restore database={database} point={point} />
      <Branches database={database} point={point} />
    </>
  );
}
