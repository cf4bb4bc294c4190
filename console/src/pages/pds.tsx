import type { VNode } from "preact";
import { useApi } from "../api";
import { Card, Table, count, time, usePages } from "../ui";

interface Stream {
  path: string;
  content_type: string;
  bytes: number;
  closed: boolean;
}

export function StreamsPage(): VNode {
  const [page, pager] = usePages();
  const streams = useApi<{ streams: Stream[]; cursor: string | null }>(`/v1/admin/streams?limit=100${page}`);
  const rows = streams.data?.streams.map((stream) => [stream.path, stream.content_type, count(stream.bytes), stream.closed ? "closed" : "open"]);
  return (
    <Card title="Streams" of={streams}>
      <Table head={["Path", "Content type", "Bytes", "State"]} rows={rows} empty="No streams." />
      {pager(streams.data?.cursor)}
    </Card>
  );
}

export function PdsPage(): VNode {
  const pds = useApi<{ accounts: { handle: string; did: string; state: string; created_ms: number }[] }>("/v1/pds/accounts");
  const rows = pds.data?.accounts.map((account) => [account.handle, account.did, account.state.split(",")[0], time(account.created_ms)]);
  return <Card title="PDS accounts" of={pds}><Table head={["Handle", "DID", "State", "Created"]} rows={rows} empty="No PDS accounts." /></Card>;
}
