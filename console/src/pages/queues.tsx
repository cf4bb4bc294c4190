import type { VNode } from "preact";
import { api, useApi } from "../api";
import type { Spool } from "../durability";
import { STATES, type Stats } from "../messages";
import { Badge, Card, Form, Link, Table, count, usePages } from "../ui";

export function QueuesPage(): VNode {
  const [page, pager] = usePages();
  const queues = useApi<{ queues: { name: string; spool: string; paused?: boolean; stats?: Stats }[]; cursor?: string }>(`/v1/queues?limit=50${page}`, 2000);
  const spools = useApi<{ spools: Spool[] }>("/v1/spools");
  const rows = queues.data?.queues.map(({ name, spool, paused, stats }) => [
    <><Link page="queues" to={name} /> {paused && <Badge tone="warn">paused</Badge>}{!stats && <Badge tone="bad">unavailable</Badge>}</>,
    spool,
    ...STATES.map((state) => count(stats?.[state])),
    count(stats?.oldestReadySeconds),
  ]);
  const create = (field: (name: string) => string): Promise<unknown> =>
    api("PUT", `/v1/queues/${encodeURIComponent(field("name"))}`, {
      spool: field("spool") || undefined,
      maxAttempts: +field("attempts"),
      dedupWindowSeconds: +field("dedup"),
      deadLetter: field("dead") || undefined,
      ordered: Boolean(field("ordered")),
    });
  return (
    <>
      <Card title="Queues" of={queues}>
        <Table head={["Name", "Spool", "Ready", "Leased", "Delayed", "Dead", "Oldest (s)"]} rows={rows} empty="No queues yet." />
        {pager(queues.data?.cursor)}
      </Card>
      <Card title="New queue">
        <Form submit="Create queue" action={create}>
          <label>Name <input name="name" required /></label>
          <label>Spool <select name="spool"><option>default</option>{spools.data?.spools.map(({ name }) => name !== "default" && <option>{name}</option>)}</select></label>
          <label>Max attempts <input name="attempts" type="number" defaultValue="10" /></label>
          <label>Dedup window (s) <input name="dedup" type="number" defaultValue="0" /></label>
          <label>Dead-letter queue <input name="dead" placeholder="none" /></label>
          <label class="check"><input name="ordered" type="checkbox" /> Ordered</label>
        </Form>
      </Card>
    </>
  );
}
