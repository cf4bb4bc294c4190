import type { VNode } from "preact";
import { api, useApi } from "../api";
import { useDraft } from "../draft";
import { Card, Form, Link, Table, bytes, count, listed } from "../ui";

export const LIMITS = {
  storage_bytes_max: "Storage",
  streams_max: "Streams and databases",
  queues_max: "Queues",
  spools_max: "Spools",
  messages_max: "Messages",
  dedup_keys_max: "Dedup keys",
  schedules_max: "Schedules",
  outbox_sources_max: "Outbox sources",
  subscriptions_max: "Subscriptions",
  subscription_links_max: "Subscription links",
  open_requests_max: "Open requests per node",
  replicas: "Copies of a spool",
  requests_per_second: "Requests per second",
  requests_burst: "Request burst",
  append_bytes_per_second: "Bytes written per second",
} as const;

export type Limit = keyof typeof LIMITS;
/** Null means unlimited. */
export type Plan = { name: string } & Record<Limit, number | null>;

export interface Account {
  name: string;
  plan: string;
  buckets: string[];
  state: string;
  stored_bytes: number;
}

export const LIMIT_NAMES = Object.keys(LIMITS) as Limit[];
export const amount = (limit: Limit, value: number | null): string => (value === null ? "unlimited" : limit.includes("bytes") ? bytes(value) : count(value));

/** Accepts 10000 and 10,000, and sizes such as 500 MB or 1.5GiB. */
function parseLimit(limit: Limit, text: string): number | null {
  if (/^(|none|unlimited)$/i.test(text)) return null;
  const [, digits, prefix = "", binary] = /^(\d+(?:\.\d+)?) *(?:([kmgt])(i)?)?b?$/i.exec(text.replace(/[,_ ](?=\d{3}(?!\d))/g, "")) ?? [];
  const scale = prefix ? (binary ? 1024 : 1000) ** ("kmgt".indexOf(prefix.toLowerCase()) + 1) : 1;
  const value = Math.round(Number(digits) * scale);
  if (Number.isSafeInteger(value) && (prefix || !digits.includes("."))) return value;
  throw new Error(`${LIMITS[limit]}: write ${limit.includes("bytes") ? "a size such as 10 GiB" : "a whole number"}, or nothing for no limit.`);
}

/** The shortest text that parses to the same value. */
function editable(limit: Limit, value: number | null): string {
  if (value === null) return "";
  return Number.isSafeInteger(value) && parseLimit(limit, amount(limit, value)) === value ? amount(limit, value) : String(value);
}

function useMembers(): (plan: string) => string[] {
  const { data } = useApi<{ accounts: Account[] }>("/v1/accounts");
  return (plan) => data?.accounts.filter((account) => account.plan === plan).map(({ name }) => name) ?? [];
}

export function PlansPage(): VNode {
  const plans = useApi<{ plans: Plan[] }>("/v1/plans");
  const members = useMembers();
  const columns: Limit[] = ["storage_bytes_max", "streams_max", "queues_max", "requests_per_second"];
  const rows = plans.data?.plans.map((plan) => [<Link page="plans" to={plan.name} />, count(members(plan.name).length), ...columns.map((limit) => amount(limit, plan[limit]))]);
  const create = async (field: (name: string) => string): Promise<void> => {
    await api("POST", "/v1/plans", { name: field("name") });
    location.assign(`#plans/${encodeURIComponent(field("name"))}`);
  };
  return (
    <>
      <Card title="Plans" of={plans}><Table head={["Name", "Accounts", ...columns.map((limit) => LIMITS[limit])]} rows={rows} empty="No plans. A plan is a set of limits for accounts." /></Card>
      <Card title="New plan"><Form submit="Create plan" action={create}><label>Name <input name="name" required /></label></Form></Card>
    </>
  );
}

export function PlanPage({ name }: { name: string }): VNode {
  const path = `/v1/plans/${encodeURIComponent(name)}`;
  const loaded = useApi<Plan>(path);
  const members = useMembers()(name);
  const plan = loaded.data;
  const draft = useDraft(path, plan, (plan) => Object.fromEntries(LIMIT_NAMES.map((limit) => [limit, editable(limit, plan[limit])])));
  if (!plan) return <Card title={`Plan ${name}`} of={loaded} />;
  const save = (): Promise<string> =>
    draft.save((edited) => Object.fromEntries(Object.entries(edited).map(([limit, text]) => [limit, parseLimit(limit as Limit, text)])));
  return (
    <>
      <Card title={`Plan ${name}`} of={loaded}>
        <p class="muted">{members.length ? `Changes apply at once to ${listed(members)}.` : "No account has this plan."} An empty field means no limit.</p>
        <Form submit="Save limits" action={save}>
          <div class="fields full">{LIMIT_NAMES.map((limit) => <label>{LIMITS[limit]} <input placeholder="unlimited" {...draft.input(limit)} /></label>)}</div>
        </Form>
      </Card>
      <Card title="Delete"><Form submit="Delete plan" confirm={`Delete the plan ${name}?`} action={() => api("DELETE", path).then(() => location.assign("#plans"))} /></Card>
    </>
  );
}
