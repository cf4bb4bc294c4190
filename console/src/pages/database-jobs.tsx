import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { ScanStatus } from "../message-view";
import { STATES, type Source, allQueues, depth, isDead, useScan } from "../messages";
import { Card, Link, Table, ago, count, listed } from "../ui";

/** The messages that these writers' outboxes have sent, and that are still in a queue of these accounts. */
export function PendingJobs({ lineages, accounts }: { lineages: string[]; accounts: string[] }): VNode {
  const [unavailable, setUnavailable] = useState<string[]>([]);
  const sources = async (): Promise<Source[]> => {
    const lists = await Promise.all(accounts.map(async (account) => (await allQueues(account)).map((queue) => ({ ...queue, account }))));
    setUnavailable(lists.flat().filter(({ stats }) => !stats).map(({ name }) => name));
    return lists.flat().filter(({ stats }) => depth(stats)).map(({ name, account }) => ({ queue: name, query: { account } }));
  };
  const scan = useScan(lineages.join(), sources, ({ origin }) => lineages.includes(origin?.source ?? ""));
  const rows = [...Map.groupBy(scan.found, ({ source }) => `${source.query.account}/${source.queue}`).values()].map((jobs) => {
    const { queue, query } = jobs[0].source;
    const states = Map.groupBy(jobs, (job) => (isDead(job) ? "dead" : job.state));
    return [
      <Link page="queues" to={queue} account={query.account} />,
      ...STATES.map((state) => count(states.get(state)?.length ?? 0)),
      ago(jobs.reduce((oldest, job) => Math.min(oldest, Date.parse(job.sentAt)), Infinity)),
    ];
  });
  return (
    <Card title="Pending jobs">
      <Table head={["Queue", "Ready", "Running", "Delayed", "Dead", "Oldest"]} rows={rows} />
      <ScanStatus scan={scan} noun="job" />
      <p class="muted">Covers the queues that your key may see.</p>
      {unavailable.length > 0 && <p class="warn">Not counted, because they are unavailable: {listed(unavailable)}.</p>}
    </Card>
  );
}
