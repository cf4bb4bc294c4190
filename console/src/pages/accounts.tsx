import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { type Loaded, api, session, useApi } from "../api";
import { type Draft, useDraft } from "../draft";
import type { Spool } from "../durability";
import { Badge, Card, Form, Link, Meter, Search, Table, commaList, listed, plural, useSlice } from "../ui";
import { Keys } from "./keys";
import { type Account, LIMITS, LIMIT_NAMES, type Limit, type Plan, amount } from "./plans";

interface Usage {
  resources: { name: string; used: number | null; limit: number | null }[];
  rates?: { name: Limit; used: number; limit: number }[];
}

interface Measure {
  name: Limit;
  used: number | null;
  limit: number | null;
}

function measures(usage?: Usage): Measure[] {
  if (!usage) return [];
  const counts = usage.resources.map((resource) => ({ ...resource, name: `${resource.name}_max` as Limit }));
  // During an upgrade, an older node may answer.
  return [...counts, ...(usage.rates ?? [])];
}

const useUsage = (account: string, everyMs = 0): Loaded<Usage> => useApi<Usage>(`/v1/usage?account=${encodeURIComponent(account)}`, everyMs);
const state = (account: Account): VNode => <Badge tone={account.state === "active" ? "good" : "bad"}>{account.state}</Badge>;

function NearestLimit({ account }: { account: string }): VNode {
  const { data, error } = useUsage(account);
  const limited = measures(data).flatMap(({ name, used, limit }) => (used && limit !== null ? [{ label: LIMITS[name] ?? name, used, limit }] : []));
  const nearest = limited.toSorted((a, b) => b.used / b.limit - a.used / a.limit)[0];
  return nearest ? <><Meter {...nearest} /> {nearest.label}</> : <>{error?.message ?? "–"}</>;
}

function Fields({ plans, draft }: { plans: Plan[]; draft?: Draft }): VNode {
  return (
    <>
      <label>Plan <select name="plan" {...draft?.input("plan")}>{plans.map(({ name }) => <option key={name}>{name}</option>)}</select></label>
      <label class="wide">Buckets <input name="buckets" placeholder="first segments of its paths: a, b" {...draft?.input("buckets")} /></label>
    </>
  );
}

function PdsHint(): VNode | null {
  const total = useApi<{ accounts: unknown[] }>("/v1/pds/accounts").data?.accounts.length;
  return total ? <p class="muted">Apart from tenants, this server hosts <a href="#pds">{plural(total, "PDS account")}</a>.</p> : null;
}

export function AccountsPage(): VNode {
  const accounts = useApi<{ accounts: Account[] }>("/v1/accounts");
  const plans = useApi<{ plans: Plan[] }>("/v1/plans");
  const [text, setText] = useState("");
  const [shown, pager] = useSlice(accounts.data?.accounts.filter(({ name, buckets }) => [name, ...buckets].join(" ").toLowerCase().includes(text.toLowerCase())) ?? []);
  const rows = shown.map((account) => [
    <Link page="accounts" to={account.name} />,
    state(account),
    <Link page="plans" to={account.plan} />,
    listed(account.buckets),
    <NearestLimit key={account.name} account={account.name} />,
  ]);
  const create = (field: (name: string) => string): Promise<unknown> => api("POST", "/v1/accounts", { name: field("name"), plan: field("plan"), buckets: commaList(field("buckets")) });
  return (
    <>
      <Card title="Tenant accounts" of={accounts}>
        <Search label="Name or bucket contains" onSearch={setText} />
        <Table head={["Name", "State", "Plan", "Buckets", "Nearest limit"]} rows={rows} empty="No tenant accounts here. A tenant has its own keys, queues and limits." />
        {pager}
        <PdsHint />
      </Card>
      <Card title="New tenant account" of={plans}>
        {plans.data?.plans.length
          ? <Form submit="Create account" action={create}><label>Name <input name="name" required /></label><Fields plans={plans.data.plans} /></Form>
          : <p><a href="#plans">Create a plan</a> first.</p>}
      </Card>
    </>
  );
}

function UsageTable({ account, plan }: { account: string; plan: Plan }): VNode {
  const usage = useUsage(account, 5000);
  const spools = useApi<{ spools: Spool[] }>(`/v1/spools?account=${encodeURIComponent(account)}`).data?.spools;
  const measured = new Map(measures(usage.data).map((measure) => [measure.name, measure]));
  const copies = spools ? Math.max(0, ...spools.map((spool) => spool.numReplicas)) : null;
  measured.set("replicas", { name: "replicas", used: copies, limit: plan.replicas });
  const rows = LIMIT_NAMES.map((name) => {
    const { used, limit } = measured.get(name) ?? { used: undefined, limit: plan[name] };
    return (
      <div role="group" aria-label={LIMITS[name]}>
        <div class="muted">{LIMITS[name]}</div>
        <div>{used === undefined ? limit !== null && "up to " : <><b>{used === null ? "unknown" : amount(name, used)}</b> of </>}{amount(name, limit)}</div>
        {used != null && limit !== null && <Meter label={LIMITS[name]} used={used} limit={limit} />}
      </div>
    );
  });
  return <Card title="Usage" of={usage}><div class="fields">{rows}</div></Card>;
}

export function AccountPage({ name }: { name: string }): VNode {
  const path = `/v1/accounts/${encodeURIComponent(name)}`;
  const loaded = useApi<Account>(path);
  const plans = useApi<{ plans: Plan[] }>("/v1/plans").data?.plans;
  const account = loaded.data;
  const draft = useDraft(path, account, ({ plan, buckets }) => ({ plan, buckets: buckets.join(", ") }));
  if (!account) return <Card title={`Account ${name}`} of={loaded} />;
  const plan = plans?.find((plan) => plan.name === account.plan);
  const save = (): Promise<string> => draft.save((edited, current) => {
    if (!("buckets" in edited)) return edited;
    const buckets = commaList(edited.buckets);
    const removed = commaList(current.buckets).filter((bucket) => !buckets.includes(bucket));
    if (removed.length && !window.confirm(`The keys of ${name} will lose access to ${listed(removed)}. The data stays. Continue?`)) return null;
    return { ...edited, buckets };
  });
  const remove = async (): Promise<void> => {
    await api("DELETE", path);
    if (session.get("account") === name) session.set("account", "");
    location.assign("#accounts");
  };
  const isActive = account.state === "active";
  return (
    <>
      <Card title={`Account ${name}`} of={loaded}>
        <p>{state(account)} on the plan <Link page="plans" to={account.plan} /></p>
        {plans && <Form submit="Save account" action={save}><Fields plans={plans} draft={draft} /></Form>}
      </Card>
      {plan && <UsageTable account={name} plan={plan} />}
      <Keys account={name} />
      <Card title="Revoke or delete">
        <div class="row">
          <Form
            submit={isActive ? "Revoke account" : "Reinstate account"}
            confirm={isActive ? `Every key of the account ${name} will stop working until it is reinstated. Its data stays. Revoke it?` : undefined}
            action={() => api("PATCH", path, { revoked: isActive })}
          />
          <Form submit="Delete account" confirm={`Delete the account ${name} and its empty spools?`} action={remove} />
        </div>
        <p class="muted">Only an account without buckets, queues and valid keys can be deleted.</p>
      </Card>
    </>
  );
}
