import type { VNode } from "preact";
import { api, useApi } from "../api";
import { Card, Form, Table, time } from "../ui";

export interface Settings {
  spool: string;
  ordered: boolean;
  paused: boolean;
  leaseSeconds: number;
  retentionSeconds: number;
  delaySeconds: number;
  maxAttempts: number;
  dedupWindowSeconds: number;
  deadLetter: string | null;
  retryDelay: { min: number; max: number } | null;
  maxMessages: number | null;
  maxBytes: number | null;
  maxInFlight: number | null;
  maxInFlightPerGroup: number | null;
  maxDeliveriesPerSecond: number | null;
  deadLetterExpired: boolean;
  receiveWithoutMajority: boolean;
}

const NUMBERS = { leaseSeconds: "Lease (s)", retentionSeconds: "Retention (s)", delaySeconds: "Delay (s)", maxAttempts: "Max attempts", dedupWindowSeconds: "Dedup window (s)" } as const;
const LIMITS = {
  maxMessages: "Max messages",
  maxBytes: "Max bytes",
  maxInFlight: "Max in flight",
  maxInFlightPerGroup: "Max in flight per group",
  maxDeliveriesPerSecond: "Max deliveries per second",
} as const;
const SWITCHES = { deadLetterExpired: "Keep expired messages as dead", receiveWithoutMajority: "Deliver without a majority" } as const;
const entries = <T extends object>(labels: T): [keyof T & string, string][] => Object.entries(labels) as [keyof T & string, string][];

export function QueueSettings({ path, settings }: { path: string; settings: Settings }): VNode {
  const save = async (field: (name: string) => string): Promise<string> => {
    const entered: Record<string, unknown> = {
      deadLetter: field("deadLetter") || null,
      retryDelay: field("retryMin") || field("retryMax") ? { min: +(field("retryMin") || field("retryMax")), max: +(field("retryMax") || field("retryMin")) } : null,
    };
    for (const [name] of entries(NUMBERS)) entered[name] = +field(name);
    for (const [name] of entries(LIMITS)) entered[name] = field(name) ? +field(name) : null;
    for (const [name] of entries(SWITCHES)) entered[name] = Boolean(field(name));
    const changes = Object.entries(entered).filter(([name, value]) => JSON.stringify(value) !== JSON.stringify(settings[name as keyof Settings]));
    if (!changes.length) return "Nothing has changed.";
    await api("PATCH", path, Object.fromEntries(changes));
    return "Saved.";
  };
  const number = (name: string, label: string, value: number | null | undefined, required: boolean): VNode => (
    <label>{label} <input name={name} type="number" min={0} step={name === "maxDeliveriesPerSecond" ? "any" : 1} required={required} placeholder="none" defaultValue={value?.toString() ?? ""} /></label>
  );
  return (
    <Card title="Settings">
      <p class="muted">In the spool {settings.spool}; {settings.ordered ? "each group is delivered in order" : "unordered"}.</p>
      <Form submit="Save settings" action={save}>
        {entries(NUMBERS).map(([name, label]) => number(name, label, settings[name], true))}
        {number("retryMin", "First retry after (s)", settings.retryDelay?.min, false)}
        {number("retryMax", "Longest retry delay (s)", settings.retryDelay?.max, false)}
        {entries(LIMITS).map(([name, label]) => number(name, label, settings[name], false))}
        <label>Dead-letter queue <input name="deadLetter" placeholder="none" defaultValue={settings.deadLetter ?? ""} /></label>
        {entries(SWITCHES).map(([name, label]) => <label class="check"><input name={name} type="checkbox" defaultChecked={settings[name]} /> {label}</label>)}
      </Form>
    </Card>
  );
}

interface Schedule {
  name: string;
  cron: string;
  timeZone: string;
  body: string;
  nextAt: string | null;
  lastAt: string | null;
}

export function Schedules({ path }: { path: string }): VNode {
  const listed = useApi<{ schedules: Schedule[] }>(`${path}/schedules`, 5000);
  const url = (name: string): string => `${path}/schedules/${encodeURIComponent(name)}`;
  const rows = listed.data?.schedules.map((schedule) => [
    schedule.name,
    <><code>{schedule.cron}</code> {schedule.timeZone}</>,
    time(schedule.nextAt),
    time(schedule.lastAt),
    <pre>{schedule.body}</pre>,
    <Form key={schedule.name} submit="Delete" confirm={`Delete the schedule ${schedule.name}?`} action={() => api("DELETE", url(schedule.name))} />,
  ]);
  const save = (field: (name: string) => string, all: FormData): Promise<unknown> =>
    api("PUT", url(field("name")), { cron: field("cron"), timeZone: field("zone") || "UTC", body: all.get("body") });
  return (
    <Card title="Schedules" of={listed}>
      <Table head={["Name", "When", "Next", "Last", "Body", ""]} rows={rows} empty="No schedules." />
      <Form submit="Save schedule" action={save}>
        <label>Schedule name <input name="name" required /></label>
        <label>Cron <input name="cron" required placeholder="30 2 * * *" /></label>
        <label>Time zone <input name="zone" placeholder="UTC" /></label>
        <label class="wide">Scheduled body <input name="body" /></label>
      </Form>
    </Card>
  );
}
