import type { VNode } from "preact";
import { useEffect, useState } from "preact/hooks";
import { api, useApi } from "../api";
import { Chart } from "../chart";
import { STATES, type Stats, queuePath } from "../messages";
import { Badge, Card, Form, count } from "../ui";
import { Messages, SendForm } from "./queue-messages";
import { QueueSettings, Schedules, type Settings } from "./queue-settings";

/** Five minutes, at one sample a second. */
const SAMPLES = 300;

function Activity({ stats }: { stats: Stats }): VNode {
  const [history, setHistory] = useState<(Stats & { at: number })[]>([]);
  useEffect(() => setHistory([...history.slice(-SAMPLES), { ...stats, at: Date.now() / 1000 }]), [stats]);
  const rates = history.slice(1).map((now, index) => {
    const rate = (total: "sent" | "acked"): number => Math.max(0, now[total] - history[index][total]) / Math.max(1, now.at - history[index].at);
    return [now.at, rate("sent"), rate("acked")];
  });
  return (
    <>
      <div class="row figures">
        {STATES.map((state) => <div><b>{count(stats[state])}</b> {state}</div>)}
        {stats.expired > 0 && <div><b>{count(stats.expired)}</b> expired</div>}
        <div><b>{count(stats.waitingWrites)}</b> waiting writes</div>
        {stats.limits?.map(({ name, used, limit, reached }) => (
          <div><b>{count(used)}</b> of {count(limit)} {name} {reached && <Badge tone="warn">sends are rejected</Badge>}</div>
        ))}
      </div>
      <div class="charts">
        <Chart title="Depth" labels={[...STATES]} samples={history.map((now) => [now.at, ...STATES.map((state) => now[state])])} />
        <Chart title="Messages per second" labels={["sent", "acked"]} samples={rates} />
      </div>
    </>
  );
}

export function QueuePage({ name }: { name: string }): VNode {
  const path = queuePath(name);
  const loaded = useApi<Settings & { stats: Stats }>(path, 1000);
  const queue = loaded.data;
  const contents = `It holds ${STATES.map((state) => `${count(queue?.stats[state])} ${state}`).join(", ")}.`;
  return (
    <>
      <Card title={`Queue ${name}`} of={loaded}>
        {queue && <Activity stats={queue.stats} />}
        <div class="row">
          {queue?.paused && <Badge tone="warn">paused: nothing is delivered</Badge>}
          <Form submit={queue?.paused ? "Resume" : "Pause"} action={() => api("POST", `${path}/${queue?.paused ? "resume" : "pause"}`, {})} />
          <Form submit="Delete queue" confirm={`Permanently delete the queue ${name}, with its schedules and messages? ${contents}`} action={() => api("DELETE", path).then(() => location.assign("#queues"))} />
        </div>
      </Card>
      <Messages name={name} path={path} contents={contents} />
      <SendForm path={path} />
      <Schedules path={path} />
      {queue && <QueueSettings path={path} settings={queue} />}
    </>
  );
}
