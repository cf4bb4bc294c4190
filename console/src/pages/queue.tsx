import type { VNode } from "preact";
import { useEffect, useState } from "preact/hooks";
import { api, useApi } from "../api";
import { Chart } from "../chart";
import { Card, Form, Table, count, time, usePages } from "../ui";

export const STATES = ["ready", "leased", "delayed", "dead"] as const;
export type Stats = Record<(typeof STATES)[number] | "sent" | "acked" | "oldestReadySeconds" | "waitingWrites", number>;

interface Message {
  id: string;
  state: string;
  body: string;
  encoding: string;
  attempts: number;
  sentAt: string;
  reason?: string;
}

/** Five minutes, at one sample a second. */
const SAMPLES = 300;
const BODY_CHARACTERS = 2000;

function Activity({ name, path }: { name: string; path: string }): VNode {
  const stats = useApi<Stats>(`${path}/stats`, 1000);
  const [history, setHistory] = useState<(Stats & { at: number })[]>([]);
  useEffect(() => {
    if (stats.data) setHistory([...history.slice(-SAMPLES), { ...stats.data, at: Date.now() / 1000 }]);
  }, [stats.data]);
  const rates = history.slice(1).map((now, index) => {
    const rate = (total: "sent" | "acked"): number => Math.max(0, now[total] - history[index][total]) / Math.max(1, now.at - history[index].at);
    return [now.at, rate("sent"), rate("acked")];
  });
  return (
    <Card title={`Queue ${name}`} of={stats}>
      <div class="row figures">
        {STATES.map((state) => <div><b>{count(stats.data?.[state])}</b> {state}</div>)}
        <div><b>{count(stats.data?.waitingWrites)}</b> waiting writes</div>
      </div>
      <div class="row">
        <Chart title="Depth" labels={[...STATES]} samples={history.map((now) => [now.at, ...STATES.map((state) => now[state])])} />
        <Chart title="Messages per second" labels={["sent", "acked"]} samples={rates} />
      </div>
    </Card>
  );
}

function Messages({ path, state }: { path: string; state: string }): VNode {
  const [page, pager] = usePages();
  const { data, error } = useApi<{ messages: Message[]; cursor?: string }>(`${path}/messages?limit=20${state && `&state=${state}`}${page}`, 3000);
  const rows = data?.messages.map((message) => [
    message.id,
    message.state,
    message.attempts,
    time(message.sentAt),
    <pre>{message.encoding === "base64" && <i>base64: </i>}{message.body.slice(0, BODY_CHARACTERS)}{message.body.length > BODY_CHARACTERS && "…"}</pre>,
    message.reason,
  ]);
  const empty = error?.message ?? (data ? "No messages." : "Loading…");
  return <><Table head={["ID", "State", "Attempts", "Sent", "Body", "Last failure"]} rows={rows} empty={empty} />{pager(data?.cursor)}</>;
}

export function QueuePage({ name }: { name: string }): VNode {
  const path = `/v1/queues/${encodeURIComponent(name)}`;
  const [state, setState] = useState("");
  const send = async (field: (name: string) => string, all: FormData): Promise<string> => {
    const message = { body: all.get("body"), key: field("key") || undefined, group: field("group") || undefined };
    const sent = await api<{ id: string; duplicate?: boolean }>("POST", `${path}/messages`, message);
    return `${sent.duplicate ? "Duplicate of" : "Sent"} message ${sent.id}.`;
  };
  return (
    <>
      <Activity name={name} path={path} />
      <Card title="Send a message">
        <Form submit="Send" action={send}>
          <label class="wide">Body <textarea name="body" rows={2} /></label>
          <label>Dedup key <input name="key" placeholder="none" /></label>
          <label>Group <input name="group" placeholder="none" /></label>
        </Form>
      </Card>
      <Card title="Messages">
        <div class="row">
          <select aria-label="State" onChange={(event) => setState(event.currentTarget.value)}>
            <option value="">all states</option>
            {STATES.map((state) => <option>{state}</option>)}
          </select>
          <Form submit="Redrive failed messages" action={() => api("POST", `${path}/redrive`, {}).then(() => "Redrive started.")} />
          <Form submit="Purge" confirm={`Delete every message of ${name}?`} action={() => api("POST", `${path}/purge`, {})} />
          <Form submit="Delete queue" confirm={`Delete ${name} and its messages?`} action={() => api("DELETE", path).then(() => location.assign("#queues"))} />
        </div>
        <Messages key={state} path={path} state={state} />
      </Card>
    </>
  );
}
