import type { VNode } from "preact";
import { api, useApi } from "../api";
import { type Texts, useDraft } from "../draft";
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

function toTexts(settings: Settings): Texts {
  const { deadLetter, retryDelay } = settings;
  const texts: Texts = { deadLetter: deadLetter ?? "", retryMin: String(retryDelay?.min ?? ""), retryMax: String(retryDelay?.max ?? "") };
  for (const [name] of entries({ ...NUMBERS, ...LIMITS, ...SWITCHES })) texts[name] = String(settings[name] ?? "");
  return texts;
}

function toPatch(edited: Texts, current: Texts): object {
  const { retryMin, retryMax } = { ...current, ...edited };
  return Object.fromEntries(Object.entries(edited).map(([name, text]) => {
    if (name.startsWith("retry")) return ["retryDelay", retryMin || retryMax ? { min: +(retryMin || retryMax), max: +(retryMax || retryMin) } : null];
    if (name in SWITCHES) return [name, text === "true"];
    if (name === "deadLetter") return [name, text || null];
    return [name, text ? +text : null];
  }));
}

export function QueueSettings({ path, settings }: { path: string; settings: Settings }): VNode {
  const draft = useDraft(path, settings, toTexts);
  const number = (name: string, label: string, required: boolean): VNode => (
    <label>{label} <input type="number" min={0} step={name === "maxDeliveriesPerSecond" ? "any" : 1} required={required} placeholder="none" {...draft.input(name)} /></label>
  );
  return (
    <Card title="Settings">
      <p class="muted">In the spool {settings.spool}; {settings.ordered ? "each group is delivered in order" : "unordered"}.</p>
      <Form submit="Save settings" action={() => draft.save(toPatch)}>
        {entries(NUMBERS).map(([name, label]) => number(name, label, true))}
        {number("retryMin", "First retry after (s)", false)}
        {number("retryMax", "Longest retry delay (s)", false)}
        {entries(LIMITS).map(([name, label]) => number(name, label, false))}
        <label>Dead-letter queue <input placeholder="none" {...draft.input("deadLetter")} /></label>
        {entries(SWITCHES).map(([name, label]) => <label class="check"><input name={name} type="checkbox" checked={draft.texts[name] === "true"} onChange={(event) => draft.edit(name, String(event.currentTarget.checked))} /> {label}</label>)}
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
  const save = async (field: (name: string) => string, all: FormData): Promise<unknown> => {
    const existing = (await api<{ schedules: Schedule[] }>("GET", `${path}/schedules`)).schedules.find(({ name }) => name === field("name"));
    if (existing && !window.confirm(`The schedule ${existing.name} exists, and runs at ${existing.cron}. Replace it and all its settings?`)) return "Nothing has changed.";
    return api("PUT", url(field("name")), { cron: field("cron"), timeZone: field("zone") || "UTC", body: all.get("body") });
  };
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
