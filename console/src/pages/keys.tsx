import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { adoptKey, api, session, useApi } from "../api";
import { Badge, Card, Form, Link, Search, Table, commaList, time, useSlice } from "../ui";

const SCOPES: Record<string, string> = {
  send: "Send messages to queues",
  receive: "Receive and settle messages",
  manage: "Create, change and delete queues and spools",
  read: "Read streams, databases and files",
  append: "Write to streams and databases",
  create: "Create streams and databases",
  snapshot: "Store snapshots and files, and drop old history",
  delete: "Delete streams, databases and directories",
  metrics: "Read the server's metrics and status",
  admin: "Do everything, also with keys and accounts",
};

interface Key {
  id: string;
  scopes: string[];
  prefixes: string[];
  account: string | null;
  note: string;
  state: string;
  expires_ms: number | null;
  sqs_access_key_id: string | null;
}

function Scope({ name }: { name: string }): VNode {
  return (
    <div>
      <label class="check"><input type="checkbox" name="scope" value={name} aria-describedby={`scope-${name}`} /> {name}</label>
      <div id={`scope-${name}`} class="muted">{SCOPES[name]}</div>
    </div>
  );
}

function SqsCredential({ of: key }: { of: Key }): VNode {
  const create = async (): Promise<string> => {
    const current = await api<typeof key>("GET", `/v1/keys/${key.id}`);
    if (current.sqs_access_key_id !== key.sqs_access_key_id) throw new Error("Nothing was changed, because this key got a new SQS credential since the page was loaded.");
    const created = await api<{ sqs_access_key_id: string; sqs_secret_access_key: string }>("POST", `/v1/keys/${key.id}/sqs`);
    return `Copy the secret now; it is not shown again: AWS_ACCESS_KEY_ID=${created.sqs_access_key_id} AWS_SECRET_ACCESS_KEY=${created.sqs_secret_access_key}`;
  };
  if (!key.sqs_access_key_id) return <Form submit="SQS credential" action={create} />;
  return <Form submit="Replace SQS credential" confirm={`Clients that use ${key.sqs_access_key_id} will stop working. Replace it?`} action={create} />;
}

function revocation({ id, note, scopes, account }: Key): string {
  const about = [note, account && `account ${account}`, scopes.join(", ")].filter(Boolean).join("; ");
  const own = session.get("key").startsWith(`hw_${id}_`) ? " You are signed in with it." : "";
  return `Permanently revoke the key ${id} (${about})? Programs that use it will stop working.${own}`;
}

export const KeysPage = (): VNode => <Keys />;

/** All keys, or those of one account. */
export function Keys({ account }: { account?: string }): VNode {
  const keys = useApi<{ keyed: boolean; keys: Key[] }>("/v1/keys");
  const [text, setText] = useState("");
  const matches = (key: Key): boolean => [key.id, key.note, key.account, key.state, ...key.scopes, ...key.prefixes].join(" ").toLowerCase().includes(text.toLowerCase());
  const [shown, pager] = useSlice(keys.data?.keys.filter((key) => (account ? key.account === account : matches(key))) ?? []);
  const scopes = Object.keys(SCOPES).filter((scope) => !account || !["metrics", "admin"].includes(scope));
  const rows = shown.map((key) => [
    <code>{key.id}</code>,
    <Badge tone={key.state === "active" ? "good" : "bad"}>{key.state}</Badge>,
    key.scopes.join(", "),
    key.prefixes.join(", "),
    key.account && <Link page="accounts" to={key.account} />,
    key.note,
    time(key.expires_ms),
    key.state === "active" && <SqsCredential key={key.id} of={key} />,
    key.state !== "revoked" && <Form key={key.id} submit="Revoke" confirm={revocation(key)} action={() => api("DELETE", `/v1/keys/${key.id}`)} />,
  ]);
  const create = async (field: (name: string) => string, all: FormData): Promise<string> => {
    const prefixes = commaList(field("prefixes"));
    const expires_in_s = +field("days") * 86_400 || undefined;
    const request = { scopes: all.getAll("scope"), prefixes, note: field("note"), account: account ?? (field("account") || undefined), expires_in_s };
    const creation = api<{ key: string }>("POST", "/v1/keys", request).then((created) => created.key);
    // The first key closes the server, to this page too.
    if (!keys.data?.keyed) await adoptKey(creation);
    return `Copy this key now; it is not shown again: ${await creation}`;
  };
  const empty = keys.data?.keyed ? "No keys here." : "No keys: this server is open to local programs. The first key needs the admin scope, and closes it.";
  return (
    <>
      <Card title="API keys" of={keys}>
        {!account && <Search label="ID, note, account, scope or prefix" onSearch={setText} />}
        <Table head={["ID", "State", "Scopes", "Prefixes", "Account", "Note", "Expires", "", ""]} rows={rows} empty={empty} />
        {pager}
      </Card>
      {keys.data && (
        <Card title="New key">
          <Form submit="Create key" action={create}>
            <div class="fields full">{scopes.map((scope) => <Scope name={scope} />)}</div>
            <label>Note <input name="note" /></label>
            <label>Prefixes <input name="prefixes" placeholder="all; or a, b" /></label>
            {!account && <label>Account <input name="account" placeholder="none" /></label>}
            <label>Expires in (days) <input name="days" type="number" min={1} placeholder="never" /></label>
          </Form>
        </Card>
      )}
    </>
  );
}
