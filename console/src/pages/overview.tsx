import type { VNode } from "preact";
import { useApi } from "../api";
import { Chart } from "../chart";
import { Card, bytes, count } from "../ui";
import { Nodes } from "./cluster";
import { SomeDatabases } from "./databases";

/** Rates are per second. A figure is null while it cannot be read. */
interface Sample {
  at_ms: number;
  requests: number;
  errors: number;
  stream_writes: number;
  sent: number | null;
  acked: number | null;
  ready: number | null;
  leased: number | null;
  delayed: number | null;
  dead: number | null;
  streams: number;
  disk_free_bytes: number | null;
}

export function OverviewPage(): VNode {
  const history = useApi<{ node_id: number; samples: Sample[] }>("/v1/admin/history", 5000);
  const samples = history.data?.samples ?? [];
  const last = samples.at(-1);
  const chart = (title: string, series: Record<string, keyof Sample>): VNode => (
    <Chart title={title} labels={Object.keys(series)} samples={samples.map((sample) => [sample.at_ms / 1000, ...Object.values(series).map((name) => sample[name])])} />
  );
  return (
    <>
      <SomeDatabases />
      <Card title="Last hour" of={history}>
        <div class="row figures">
          <div><b>{count(last?.streams)}</b> streams and databases</div>
          <div><b>{count(last?.ready)}</b> ready messages</div>
          <div><b>{count(last?.dead)}</b> dead {last?.dead === 1 ? "message" : "messages"}</div>
          <div><b>{bytes(last?.disk_free_bytes)}</b> free on node {history.data?.node_id}</div>
        </div>
        <div class="charts">
          {chart("Messages in all queues", { ready: "ready", leased: "leased", delayed: "delayed", dead: "dead" })}
          {chart("Messages per second", { sent: "sent", acked: "acked" })}
          {chart("Stream and database writes per second", { writes: "stream_writes" })}
          {chart(`Requests per second to node ${history.data?.node_id}`, { all: "requests", "server errors": "errors" })}
        </div>
      </Card>
      <Nodes />
    </>
  );
}
