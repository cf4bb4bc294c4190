import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { useApi } from "../api";
import { Prose } from "../prose";
import { subjectOf } from "../stored/paths";
import { useTail } from "../tail";
import { Badge, Card, Facts, Link, Table, count } from "../ui";

export function StreamPage({ name }: { name: string }): VNode {
  const [paused, setPaused] = useState(false);
  const tail = useTail(name, paused);
  const family = useApi<{ source: string | null; forks: string[] }>(`/v1/admin/forks?path=${encodeURIComponent(name)}`, 5000);
  const links = (paths: string[]): VNode => <div class="row">{paths.map((path) => <Link page="streams" to={path} />)}</div>;
  const subject = subjectOf(name, tail.contentType);
  const rows = tail.entries.map((entry) => [count(entry.offset), <pre>{entry.text}</pre>]);
  return (
    <>
      <Card title={`Stream ${name}`} of={family}>
        {subject && <p>This stream belongs to <Link page="databases" to={subject} />, and is deleted with it.</p>}
        <Facts of={{
          "Content type": tail.contentType,
          "Ends at offset": tail.end !== undefined && count(tail.end),
          "Fork of": family.data?.source && links([family.data.source]),
          Forks: family.data?.forks.length ? links(family.data.forks) : "none",
        }} />
      </Card>
      <Card title="Latest data">
        <div class="row">
          <Badge tone={tail.error ? "bad" : tail.closed || paused ? "warn" : "good"}>{tail.error ? "disconnected" : tail.closed ? "closed" : paused ? "paused" : "live"}</Badge>
          {!tail.closed && <button onClick={() => setPaused(!paused)}>{paused ? "Resume" : "Pause"}</button>}
        </div>
        {tail.error && <p role="alert" class="bad"><Prose text={tail.error.message} /></p>}
        <Table head={["Offset", "Data"]} rows={rows} empty="Nothing yet." />
      </Card>
    </>
  );
}
