import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { type Loaded, api, useApi } from "../api";
import { type Spool, type Verdict, promises } from "../durability";
import { Prose } from "../prose";
import { Badge, Card, Form, Table, count, time } from "../ui";

export function Verdicts({ of }: { of: Verdict[] }): VNode {
  return <ul class="verdicts">{of.map(([tone, text]) => <li class={tone}><span><Prose text={text} /></span></li>)}</ul>;
}

function describeCopy(copy: Spool["copies"][number], spool: Spool): string {
  const parts = copy.state === "active" ? [] : [copy.state];
  if (copy.node === spool.primary) parts.push("primary");
  // Only a primary knows the lag.
  else if (spool.primary !== null) parts.push(`lag ${count(copy.lag)}`);
  return parts.join(", ") || copy.state;
}

export function SpoolTable({ spools }: { spools: Loaded<{ spools: Spool[] }> }): VNode {
  const rows = spools.data?.spools.map((spool) => [
    <b>{spool.name}</b>,
    spool.numReplicas,
    spool.numSync,
    <>
      <Badge tone={spool.writable ? "good" : "warn"}>{spool.state.replaceAll("_", " ")}</Badge>
      {!spool.writable && ` ${spool.haveCopies} of ${spool.needCopies} needed`}
      <Verdicts of={spool.history.filter((past) => past.possibleLoss).map((past) => ["bad", `Possible loss at epoch ${past.epoch}, ${time(past.at)}`])} />
    </>,
    spool.epoch,
    spool.copies.length
      ? spool.copies.map((copy) => (
          <Badge tone={copy.state === "active" ? "good" : "bad"}>
            node {copy.node}: {describeCopy(copy, spool)}
          </Badge>
        ))
      : <span class="muted">Placed with its first queue</span>,
    spool.name !== "default" && (
      <Form key={spool.name} submit="Delete" confirm={`Delete spool ${spool.name}?`} action={() => api("DELETE", `/v1/spools/${encodeURIComponent(spool.name)}`)} />
    ),
  ]);
  return <Card title="Spools" of={spools}><Table head={["Name", "numReplicas", "numSync", "State", "Epoch", "Copies", ""]} rows={rows} /></Card>;
}

function NewSpool({ like }: { like: Spool }): VNode {
  const [replicas, setReplicas] = useState(String(like.numReplicas));
  const [sync, setSync] = useState(String(like.numSync));
  const cluster = useApi<{ problems?: { code: string }[] }>("/v1/admin/cluster");
  const needsWitness = cluster.data?.problems?.some(({ code }) => code === "witness_needed") ?? false;
  return (
    <Card title="New spool">
      <Form submit="Create spool" action={(field) => api("POST", "/v1/spools", { name: field("name"), numReplicas: +replicas, numSync: +sync })}>
        <label>Name <input name="name" required /></label>
        <label>numReplicas <input type="number" min={1} required value={replicas} onInput={(event) => setReplicas(event.currentTarget.value)} /></label>
        <label>numSync <input type="number" min={0} required value={sync} onInput={(event) => setSync(event.currentTarget.value)} /></label>
      </Form>
      <p class="muted">
        numReplicas nodes hold the data, and numSync of the other copies confirm each write. Neither can change later. Failover needs a
        cluster of at least three nodes, one of which may be a witness.
      </p>
      <div aria-live="polite"><Verdicts of={promises(+replicas, +sync, needsWitness)} /></div>
    </Card>
  );
}

export function SpoolsPage(): VNode {
  const spools = useApi<{ spools: Spool[] }>("/v1/spools", 1000);
  const like = spools.data?.spools.find((spool) => spool.name === "default") ?? ({ numReplicas: 1, numSync: 0 } as Spool);
  return <><SpoolTable spools={spools} />{spools.data && <NewSpool like={like} />}</>;
}
