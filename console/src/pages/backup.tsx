import type { VNode } from "preact";
import { type Loaded, useApi } from "../api";
import { Command } from "../command";
import { Badge, Card, Facts, ago, bytes, count, duration, plural, time } from "../ui";

interface Offsite {
  url: string;
  encrypted: boolean;
  node: number;
  interval_ms: number;
  lag_ms: number;
  last_point_ms: number | null;
  uploads: number;
  uploaded_bytes: number;
  rounds_failed: number;
}

interface Status {
  node: { offsite?: Offsite | null };
  problems: { code: string; message: string }[];
}

export const useOffsite = (): Loaded<Status> => useApi<Status>("/v1/admin/status", 2000);

export function describeLag(offsite?: Offsite | null): string {
  if (!offsite) return "not set up";
  if (!offsite.last_point_ms) return "no restore point is known yet";
  return offsite.lag_ms ? `${duration(Math.max(1000, offsite.lag_ms))} behind` : "up to date";
}

export function BackupPage(): VNode {
  const status = useOffsite();
  const offsite = status.data?.node.offsite;
  if (!offsite) {
    return (
      <Card title="Off-site backup" of={status}>
        <p><Badge tone="warn">not set up</Badge> Nothing is uploaded to a bucket.</p>
        <p>Create a key with <code>openssl rand -hex 32 &gt; offsite.key</code>, keep a copy elsewhere, and add these flags on every node:</p>
        <Command name="serve" words={["serve", "--offsite", "s3://BUCKET/PREFIX", "--offsite-key-file", "offsite.key"]} />
      </Card>
    );
  }
  const problems = status.data?.problems.filter(({ code }) => code.startsWith("offsite_")) ?? [];
  const key = offsite.encrypted ? ["--offsite-key-file", "offsite.key"] : [];
  return (
    <>
      <Card title="Off-site backup" of={status}>
        <Facts of={{
          State: <Badge tone={problems.length ? "bad" : offsite.last_point_ms ? "good" : "warn"}>{describeLag(offsite)}</Badge>,
          Problems: problems.length > 0 && problems.map(({ message }) => <div class="bad">{message}</div>),
          "Newest point": offsite.last_point_ms ? `${time(offsite.last_point_ms)} (${ago(offsite.last_point_ms)})` : "none",
          Bucket: offsite.url,
          Encrypted: offsite.encrypted ? "yes" : <span class="warn">no: the bucket shows all data and secrets</span>,
          Uploader: `node ${offsite.node}, every ${offsite.interval_ms < 1000 ? `${offsite.interval_ms} ms` : duration(offsite.interval_ms)}`,
          "Since its start": `${plural(offsite.uploads, "upload")}, ${bytes(offsite.uploaded_bytes)}; failed rounds: ${count(offsite.rounds_failed)}`,
        }} />
      </Card>
      <Card title="Rehearse a restore">
        <p>Run these on another machine, with the bucket's credentials{offsite.encrypted && " and your copy of the key"}. Start the restored server without <code>--offsite</code>.</p>
        <Command name="list" words={["backup", "list", offsite.url]} />
        <Command name="verify" words={["backup", "verify", offsite.url, ...key]} />
        <Command name="restore" words={["restore", offsite.url, "--data", "restored-data", ...key]} />
      </Card>
    </>
  );
}
