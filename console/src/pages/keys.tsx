import type { VNode } from "preact";
import { adoptKey, api, useApi } from "../api";
import { Badge, Card, Form, Table, time } from "../ui";

const SCOPES = ["send", "receive", "manage", "read", "append", "create", "snapshot", "delete", "metrics", "admin"];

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

function SqsCredential({ of: key }: { of: Key }): VNode {
  const create = async (): Promise<string> => {
    const created = await api<{ sqs_access_key_id: string; sqs_secret_access_key: string }>("POST", `/v1/keys/${key.id}/sqs`);
    return `Copy the secret now; it is not shown again: AWS_ACCESS_KEY_ID=${created.sqs_access_key_id} AWS_SECRET_ACCESS_KEY=${created.sqs_secret_access_key}`;
  };
  if (!key.sqs_access_key_id) return <Form submit="SQS credential" action={create} />;
  return <Form submit="Replace SQS credential" confirm={`Clients that use ${key.sqs_access_key_id} will stop working. Replace it?`} action={create} />;
}

export function KeysPage(): VNode {
  const keys = useApi<{ keyed: boolean; keys: Key[] }>("/v1/keys");
  const rows = keys.data?.keys.map((key) => [
    <code>{key.id}</code>,
    <Badge tone={key.state === "active" ? "good" : "bad"}>{key.state}</Badge>,
    key.scopes.join(", "),
    key.prefixes.join(", "),
    key.account,
    key.note,
    time(key.expires_ms),
    key.state === "active" && <SqsCredential key={key.id} of={key} />,
    key.state !== "revoked" && <Form key={key.id} submit="Revoke" confirm={`Revoke key ${key.id}?`} action={() => api("DELETE", `/v1/keys/${key.id}`)} />,
  ]);
  const create = async (field: (name: string) => string, all: FormData): Promise<string> => {
    const prefixes = field("prefixes").split(",").map((prefix) => prefix.trim()).filter(Boolean);
    const request = { scopes: all.getAll("scope"), prefixes, note: field("note"), account: field("account") || undefined };
    const creation = api<{ key: string }>("POST", "/v1/keys", request).then((created) => created.key);
    // The first key closes the server, to this page too.
    if (!keys.data?.keyed) await adoptKey(creation);
    return `Copy this key now; it is not shown again: ${await creation}`;
  };
  const empty = "No keys: this server is open to local programs. The first key needs the admin scope, and closes it.";
  return (
    <>
      <Card title="API keys" of={keys}><Table head={["ID", "State", "Scopes", "Prefixes", "Account", "Note", "Expires", "", ""]} rows={rows} empty={empty} /></Card>
      {keys.data && (
        <Card title="New key">
          <Form submit="Create key" action={create}>
            <div class="row full">{SCOPES.map((scope) => <label class="check"><input type="checkbox" name="scope" value={scope} /> {scope}</label>)}</div>
            <label>Note <input name="note" /></label>
            <label>Prefixes <input name="prefixes" placeholder="all; or a, b" /></label>
            <label>Account <input name="account" placeholder="none" /></label>
          </Form>
        </Card>
      )}
    </>
  );
}
