import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { api, useApi } from "../api";
import { Prose } from "../prose";
import { Badge, Card, Facts, Form, Link, Meter, Search, Table, ago, count, plural, time, useSlice } from "../ui";
import { type PdsAccount, PdsState } from "./pds-account";

interface Relay {
  url: string;
  /** What the relay says about this server. */
  status: string | null;
  accounts: number | null;
  seq: number | null;
  checked_ms: number | null;
  outcome: string | null;
  message: string | null;
}

interface Status {
  public_url: string;
  warnings: string[];
  accounts: { active: number; limit: number };
  stream: { newest: number };
  subscribers: { address: string | null; behind: number; state: string }[];
  relay_budget: { limit: number; events: number };
  relays: Relay[];
}

async function requestCrawl(): Promise<string> {
  const { relays } = await api<{ relays: Relay[] }>("POST", "/v1/pds/announce", { force: true });
  const failed = relays.filter(({ outcome }) => outcome !== "asked");
  if (failed.length) throw new Error(failed.map(({ url, outcome, message }) => `${url}: ${message ?? outcome}`).join("; "));
  return `${plural(relays.length, "relay")} accepted the request.`;
}

function Relays({ status }: { status: Status }): VNode {
  const usage = (label: string, used: number, limit: number): VNode => <><Meter label={label} used={used} limit={limit} /> {count(used)} of the {count(limit)} that relays accept</>;
  const relays = status.relays.map((relay) => [
    relay.url,
    <Badge tone={relay.status === "active" && !relay.message ? "good" : "warn"}>{relay.status ?? "unknown"}</Badge>,
    count(relay.accounts),
    count(relay.seq),
    relay.checked_ms ? ago(relay.checked_ms) : "never",
    relay.message,
  ]);
  const [subscribers, pager] = useSlice(status.subscribers);
  return (
    <>
      {status.warnings.map((warning) => <p class="warn"><Prose text={warning} /></p>)}
      <Facts of={{
        "Public URL": status.public_url,
        "Newest event": count(status.stream.newest),
        "Active accounts": usage("Active accounts", status.accounts.active, status.accounts.limit),
        "Events in an hour": usage("Events in an hour", status.relay_budget.events, status.relay_budget.limit),
      }} />
      <Table head={["Relay", "Sees this PDS as", "Accounts", "At event", "Checked", "Problem"]} rows={relays} empty="No relay is configured. Set pds.relays to have the network crawl this server." />
      {relays.length > 0 && <Form submit="Request a crawl" action={requestCrawl} />}
      <Table head={["Firehose subscriber", "State", "Events behind"]} rows={subscribers.map(({ address, state, behind }) => [address ?? "–", state, count(behind)])} empty="The firehose has no subscribers." />
      {pager}
    </>
  );
}

function NewAccount(): VNode {
  const create = async (field: (name: string) => string): Promise<string> => {
    type Created = { handle: string; password: string; verification: { txt_name: string; txt_value: string } | null };
    const { handle, password, verification } = await api<Created>("POST", "/v1/pds/accounts", { handle: field("handle") || undefined });
    const next = verification ? ` Set the TXT record ${verification.txt_name} to ${verification.txt_value}, and then activate the account.` : "";
    return `Created ${handle}.${next} Copy its password now; it is not shown again: ${password}`;
  };
  const invite = async (field: (name: string) => string): Promise<string> => `Invite code: ${(await api<{ code: string }>("POST", "/v1/pds/invites", { uses: +field("uses") })).code}`;
  return (
    <Card title="New PDS account">
      <p class="warn">An account that you create here has a <code>did:web</code> identity, which can never move to another server. That suits a bot.</p>
      <Form submit="Create account" action={create}><label>Handle <input name="handle" placeholder="generated" /></label></Form>
      <p class="muted">Invite a person instead. If <code>pds.plc_rotation_key_file</code> is set, a sign-up gets a <code>did:plc</code>, which can move.</p>
      <Form submit="Create invite code" action={invite}><label>Sign-ups allowed <input name="uses" type="number" min={1} required defaultValue="1" /></label></Form>
    </Card>
  );
}

export function PdsPage(): VNode {
  const accounts = useApi<{ accounts: PdsAccount[] }>("/v1/pds/accounts");
  const status = useApi<Status>("/v1/pds/status", 5000);
  const [text, setText] = useState("");
  const [shown, pager] = useSlice(accounts.data?.accounts.filter(({ handle, did, state }) => `@${handle} ${did} ${state}`.toLowerCase().includes(text.toLowerCase())) ?? []);
  const rows = shown.map((account) => [<Link page="pds" to={account.did}>{account.handle}</Link>, account.did, <PdsState of={account} />, time(account.created_ms)]);
  return (
    <>
      <Card title="PDS accounts" of={accounts}>
        <Search label="Handle, DID or state" onSearch={setText} />
        <Table head={["Handle", "DID", "State", "Created"]} rows={rows} empty="No PDS accounts here." />
        {pager}
      </Card>
      <Card title="Relays" of={status}>{status.data && <Relays status={status.data} />}</Card>
      {accounts.data && <NewAccount />}
    </>
  );
}
