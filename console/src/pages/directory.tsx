import type { VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import { streamUrl, useLoaded } from "../api";
import { Command } from "../command";
import { Prose } from "../prose";
import type { Contents } from "../stored/catalog";
import { deleteDirectory } from "../stored/deletion";
import { type Directory, type Member, loadDirectory } from "../stored/directory";
import { FilesReader } from "../stored/files";
import { list } from "../stored/listing";
import { verdictOf } from "../stored/verdict";
import { Badge, Card, Facts, Form, Link, Search, Table, ago, bytes, listed, plural, time, useSlice } from "../ui";
import { Protection, describeCommit, describeRetention, leaveDeleted, restorable } from "./database-parts";

/** Each load scans the server's streams. */
const POLL_MS = 5000;
/** The tab holds every entry in memory. */
const CATALOG_BYTES_MAX = 64 << 20;

const NO_FILE_LIST = {
  none: "No other files are stored. `highwater protect` stores them if it is given `--files`.",
  tooLarge: "There are too many to list here. The status command below counts them.",
  unreadable: "They cannot be read.",
};

const storedBytes = ({ members, catalog }: Directory): number => members.reduce((sum, member) => sum + member.stored_bytes, catalog?.stored_bytes ?? 0);

function Summary({ directory, admin }: { directory: Directory; admin: boolean }): VNode {
  const { record, nested, partOf, catalog, members } = directory;
  const { tone, label, reasons } = verdictOf(directory);
  const account = (catalog ?? members.at(0))?.owner;
  return (
    <>
      <Facts of={{
        State: <><Badge tone={tone}>{label}</Badge>{reasons.map((reason) => <div class={tone}><Prose text={reason} /></div>)}</>,
        Account: admin && account ? <Link page="accounts" to={account} /> : account,
        "Last started on": record.host,
        Deployment: record.deployment,
        Stored: `${bytes(storedBytes(directory))}, compressed and with its history`,
        "Part of": partOf && <Link page="databases" to={partOf} />,
        "Not included": nested.length > 0 && <div class="row">{nested.map((path) => <Link page="databases" to={path} />)}</div>,
      }} />
      <p class="muted">Only the writer knows whether everything is protected. Run <code>highwater db status DIRECTORY</code> on its machine.</p>
    </>
  );
}

function Members({ members }: { members: Member[] }): VNode {
  const [shown, pager] = useSlice(members);
  const rows = shown.map((member) => [
    <><Link page="databases" to={member.path}>{member.name}</Link> {member.isRetired ? <span class="badge muted">file deleted or renamed</span> : <Protection database={member} />}</>,
    member.error ? <span class="bad"><Prose text={member.error} /></span> : describeCommit(member.last),
    bytes(member.database_bytes),
    restorable(member),
  ]);
  return <Card title="Databases"><Table head={["Name", "Last commit", "Size", "Can be restored"]} rows={rows} empty="It has no databases." />{pager}</Card>;
}

function FileList({ files }: { files: Contents }): VNode {
  const [text, setText] = useState("");
  const matches = useMemo(() => files.entries.filter(([name]) => name.toLowerCase().includes(text.toLowerCase())), [files, text]);
  const [shown, pager] = useSlice(matches);
  const rows = shown.map(([name, entry]) => [
    <span class="name">{name} {files.pending.includes(name) && <Badge tone="warn">pending</Badge>}{files.incomplete.includes(name) && <Badge tone="bad">incomplete</Badge>}</span>,
    entry.kind === "link" ? "link" : bytes(entry.bytes),
    time(entry.modifiedMs),
  ]);
  return (
    <>
      <p>{plural(files.entries.length, "file")}, {bytes(files.bytes)}.{files.timeMs > 0 && ` The last change was ${ago(files.timeMs)}, and history is kept ${describeRetention(files.retentionMs)}.`}</p>
      <Search label="Name contains" onSearch={setText} />
      <Table head={["Name", "Size", "Modified"]} rows={rows} empty="No files here." />
      {pager}
    </>
  );
}

function Commands({ path }: { path: string }): VNode {
  const url = location.origin + streamUrl(path);
  return (
    <Card title="Check and restore">
      <p>Show what is stored, and what to do about a loss.</p>
      <Command name="status" words={["db", "status", url]} />
      <p>Read everything, and compare its checksums.</p>
      <Command name="verify" words={["db", "verify", url]} />
      <p>Restore it into a new directory. Add <code>--at TIME</code> for an earlier state.</p>
      <Command name="restore" words={["db", "restore", url, "restored/"]} />
    </Card>
  );
}

function describeDeletion(directory: Directory): string[] {
  const { members, files, catalog, nested, partOf } = directory;
  const paths = new Set(members.map(({ path }) => path));
  const branches = members.flatMap((member) => member.branches).filter((branch) => !paths.has(branch));
  const others = files.state === "read" ? `${plural(files.entries.length, "file")} (${bytes(files.bytes)})` : "all of its other files";
  const lines = [];
  if (members.length) lines.push(`This deletes ${plural(members.length, "database")}: ${listed(members.map(({ name }) => name))}.`);
  if (catalog) lines.push(`This deletes ${others}.`);
  if (lines.length) lines.push("The history goes too, so nothing can be restored.", "Local files stay, but stop replicating, and a running program may be stopped.");
  else lines.push("It holds no data. This deletes its records.");
  if (partOf) lines.push(`A restore of the directory ${partOf} will lack these databases.`);
  if (nested.length) lines.push(`These directories stay: ${listed(nested)}.`);
  if (branches.length) lines.push(`These branches keep working: ${listed(branches)}.`);
  return lines;
}

function Delete({ directory }: { directory: Directory }): VNode {
  const lines = describeDeletion(directory);
  const confirm = [`Permanently delete the directory ${directory.path}?`, "", ...lines].join("\n");
  return (
    <Card title="Delete">
      <p>{lines.join(" ")}</p>
      <Form submit="Delete directory" confirm={confirm} typed={directory.path} action={(_field, _all, progress) => deleteDirectory(directory, progress).then(leaveDeleted)} />
    </Card>
  );
}

export function DirectoryPage({ path, admin }: { path: string; admin: boolean }): VNode {
  const reader = useMemo(() => new FilesReader(path, CATALOG_BYTES_MAX), [path]);
  const loaded = useLoaded(path, async () => loadDirectory(await list({ prefix: path }), path, reader), POLL_MS);
  const directory = loaded.data;
  if (!directory) return <Card title={`Directory ${path}`} of={loaded} />;
  const { files, members, catalog } = directory;
  return (
    <>
      <Card title={`Directory ${path}`} of={loaded}><Summary directory={directory} admin={admin} /></Card>
      <Members members={members} />
      <Card title="Files">{files.state === "read" ? <FileList files={files} /> : <p class="warn"><Prose text={NO_FILE_LIST[files.state]} /></p>}</Card>
      {(catalog || members.length > 0) && <Commands path={path} />}
      <Delete directory={directory} />
    </>
  );
}
