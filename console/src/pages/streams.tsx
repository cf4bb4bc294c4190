import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { DATABASE_TYPE, useApi } from "../api";
import { Prose } from "../prose";
import { Badge, Card, Link, Search, Table, bytes, count, usePages } from "../ui";

interface Stream {
  path: string;
  content_type: string;
  bytes: number;
  closed: boolean;
}

interface Subscription {
  id: string;
  type: string;
  pattern: string | null;
  status: string;
  last_error: string | null;
  stream_count: number;
}

function List({ search }: { search: string }): VNode {
  const [page, pager] = usePages();
  const { data, error } = useApi<{ streams: Stream[]; cursor: string | null }>(`/v1/admin/streams?limit=100&contains=${encodeURIComponent(search)}${page}`, 5000);
  const rows = data?.streams.toSorted((a, b) => a.path.localeCompare(b.path)).map((stream) => [
    <Link page={stream.content_type === DATABASE_TYPE ? "databases" : "streams"} to={stream.path} />,
    stream.content_type === DATABASE_TYPE ? "database, or a directory's files" : stream.content_type,
    bytes(stream.bytes),
    stream.closed ? "closed" : "open",
  ]);
  const empty = !data ? (error ? "" : "Loading…") : data.cursor ? "None on this page." : "No streams.";
  return (
    <>
      {error && <p role="alert" class="bad"><Prose text={error.message} /></p>}
      <Table head={["Path", "Content type", "Size", "State"]} rows={rows} empty={empty} />
      {pager(data?.cursor)}
    </>
  );
}

function Subscriptions(): VNode {
  const listed = useApi<{ subscriptions: Subscription[] }>("/v1/stream/__ds/subscriptions", 3000);
  const rows = listed.data?.subscriptions.map((subscription) => [
    subscription.id,
    subscription.type,
    subscription.pattern ?? "–",
    count(subscription.stream_count),
    <Badge tone={subscription.status === "active" && !subscription.last_error ? "good" : "bad"}>{subscription.status.replaceAll("_", " ")}</Badge>,
    subscription.last_error ?? "–",
  ]);
  return <Card title="Subscriptions" of={listed}><Table head={["ID", "Type", "Pattern", "Streams", "State", "Last failure"]} rows={rows} empty="No subscriptions." /></Card>;
}

export function StreamsPage(): VNode {
  const [search, setSearch] = useState("");
  return (
    <>
      <Card title="Streams"><Search label="Path contains" onSearch={setSearch} /><List key={search} search={search} /></Card>
      <Subscriptions />
    </>
  );
}
