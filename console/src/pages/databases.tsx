import type { ComponentChildren, VNode } from "preact";
import { useEffect, useMemo, useState } from "preact/hooks";
import { type Loaded, useLoaded } from "../api";
import { Prose } from "../prose";
import { type Directory, loadDirectory } from "../stored/directory";
import { FilesReader } from "../stored/files";
import { type Database, type Listing, isSeparate, list, ownerOf } from "../stored/listing";
import { verdictOf } from "../stored/verdict";
import { Badge, Card, Link, Search, Table, ago, bytes, count, plural, useSlice } from "../ui";
import { Protection, describeCommit, restorable } from "./database-parts";

const NO_DATABASES = "No databases here. `highwater protect apps/NAME FILE -- COMMAND` creates one.";
const COLUMNS = ["Path", "Account", "Last change", "Size", "Snapshot", "Can be restored", "Branches"] as const;
const OVERVIEW_ROWS = 8;
/** A page has up to 100 databases. */
const ROUND_PAGES = 5;
/** Allows for an image of one chunk, and the 4 MiB of changes after which a writer replaces it. */
const CATALOG_BYTES_MAX = 6 << 20;

type Column = (typeof COLUMNS)[number];
type Cells = Partial<Record<Column, ComponentChildren>>;

/** Without a database, it is a directory. */
interface Item {
  path: string;
  database?: Database;
}

/** A member has its own row only if the search leaves its directory out. */
function itemsOf(listing: Listing | undefined, prefix: string): Item[] {
  if (!listing) return [];
  const directories = [...listing.directories].filter((path) => path.startsWith(prefix) && isSeparate(listing, path));
  const databases = listing.databases.filter(({ path, deleted }) => deleted || !ownerOf(listing, path)?.startsWith(prefix));
  const items = [...directories.map((path) => ({ path })), ...databases.map((database) => ({ path: database.path, database }))];
  return items.sort((a, b) => a.path.localeCompare(b.path));
}

function databaseCells(database: Database, directory?: string): Cells {
  return {
    Path: (
      <>
        <Link page="databases" to={database.path} /> {database.source && <Badge tone="warn">branch</Badge>} <Protection database={database} />
        {directory && <div class="muted">in the directory <Link page="databases" to={directory} /></div>}
      </>
    ),
    Account: database.owner ?? "–",
    "Last change": database.error ? <span class="bad"><Prose text={database.error} /></span> : describeCommit(database.last),
    Size: bytes(database.database_bytes),
    Snapshot: describeCommit(database.snapshot),
    "Can be restored": restorable(database),
    Branches: count(database.branches.length),
  };
}

function describeContents({ members, files, isComplete }: Directory): string {
  const databases = `${isComplete ? "" : "at least "}${plural(members.length, "database")}`;
  if (files.state === "none") return `${databases}, without other files`;
  const others = files.state === "read" ? plural(files.entries.length, "file") : "files";
  return members.length ? `${databases} and ${others}` : others;
}

function directoryCells(path: string, { data: directory, error }: Loaded<Directory> = {}): Cells {
  const name = <><Link page="databases" to={path} /> <span class="badge muted">directory</span></>;
  if (!directory) return { Path: <>{name} {error && <span class="bad"><Prose text={error.message} /></span>}</> };
  const { members, files, catalog, isComplete } = directory;
  const { tone, label } = verdictOf(directory);
  const contents = files.state === "read" ? files : undefined;
  const changedMs = members.reduce((latest, { last }) => Math.max(latest, last?.time_ms ?? 0), contents?.timeMs ?? 0);
  const size = members.reduce((sum, member) => sum + (member.database_bytes ?? 0), contents?.bytes ?? 0);
  // The server does not know a database's size right after a large commit.
  const lacksSize = members.some(({ last, database_bytes }) => last && !database_bytes);
  const isKnown = isComplete && (contents || files.state === "none");
  return {
    Path: <>{name} <Badge tone={tone}>{label}</Badge><div class="muted">{describeContents(directory)}</div></>,
    Account: (catalog ?? members.at(0))?.owner ?? "–",
    "Last change": isKnown && changedMs ? ago(changedMs) : "–",
    Size: isKnown ? `${lacksSize ? "at least " : ""}${bytes(size)}` : "–",
  };
}

/** Loads only the directories that are shown, and again with each new listing unless a load is still running. */
function useDirectories(listing: Listing, paths: string[]): Map<string, Loaded<Directory>> {
  const [loaded, setLoaded] = useState(new Map<string, Loaded<Directory>>());
  const loaders = useMemo(() => paths.map((path) => ({ path, reader: new FilesReader(path, CATALOG_BYTES_MAX), isBusy: false })), [paths.join("\0")]);
  useEffect(() => {
    for (const loader of loaders.filter(({ isBusy }) => !isBusy)) {
      const show = (result: Loaded<Directory>): void => {
        loader.isBusy = false;
        setLoaded((old) => new Map(old).set(loader.path, result));
      };
      loader.isBusy = true;
      loadDirectory(listing, loader.path, loader.reader).then((data) => show({ data }), (error) => show({ error }));
    }
  }, [listing, loaders]);
  return loaded;
}

function Rows({ listing, items, columns }: { listing: Listing; items: Item[]; columns: readonly Column[] }): VNode {
  const directories = useDirectories(listing, items.filter(({ database }) => !database).map(({ path }) => path));
  const rows = items.map(({ path, database }) => (database ? databaseCells(database, ownerOf(listing, path)) : directoryCells(path, directories.get(path))));
  return <Table head={[...columns]} rows={rows.map((cells) => columns.map((column) => cells[column]))} empty={listing.isComplete ? NO_DATABASES : "None so far."} />;
}

/** For the overview. Listing scans the streams, so it reads one page and is refreshed rarely. */
export function SomeDatabases(): VNode {
  const loaded = useLoaded("", () => list({ prefix: "" }, 1), 15_000);
  const items = itemsOf(loaded.data, "");
  return (
    <Card title="Databases" of={loaded}>
      {loaded.data && <Rows listing={loaded.data} items={items.slice(0, OVERVIEW_ROWS)} columns={["Path", "Last change", "Size"]} />}
      {(!loaded.data?.isComplete || items.length > OVERVIEW_ROWS) && <p><a href="#databases">Show all</a></p>}
    </Card>
  );
}

function List({ prefix }: { prefix: string }): VNode {
  const [rounds, setRounds] = useState(1);
  const { data, error } = useLoaded(prefix, () => list({ prefix }, rounds * ROUND_PAGES), rounds * 5000);
  const [shown, pager] = useSlice(itemsOf(data, prefix));
  return (
    <>
      {error && <p role="alert" class="bad"><Prose text={error.message} /></p>}
      {data ? <Rows key={shown.at(0)?.path} listing={data} items={shown} columns={COLUMNS} /> : !error && <p class="muted">Loading…</p>}
      {pager}
      {data && !data.isComplete && <p class="row muted">The server may have more. <button onClick={() => setRounds(rounds * 2)}>Read further</button></p>}
    </>
  );
}

export function DatabasesPage(): VNode {
  const [prefix, setPrefix] = useState("");
  return <Card title="Databases"><Search label="Path starts with" onSearch={setPrefix} /><List key={prefix} prefix={prefix} /></Card>;
}
