import type { VNode } from "preact";
import { api, useApi } from "../api";
import { Badge, Card, Facts, Form, Table, bytes, time } from "../ui";

export interface PdsAccount {
  handle: string;
  did: string;
  state: string;
  rev: string | null;
  created_ms: number;
  blob_bytes?: number;
}

interface Session {
  id: string;
  client: string;
  scope: string;
  created: string;
  refreshed: string;
}

/** The button and the route that end each state. */
const UNDO: Record<string, [string, string] | undefined> = {
  provisioned: ["Activate", "activate"],
  deactivated: ["Activate", "activate"],
  locked: ["Unlock", "lift"],
  "taken down": ["Reverse takedown", "untakedown"],
};

export function PdsState({ of: { state } }: { of: PdsAccount }): VNode {
  return <Badge tone={state.startsWith("active") ? "good" : ["locked", "taken down", "erased"].includes(state) ? "bad" : "warn"}>{state.split(",")[0]}</Badge>;
}

function Sessions({ path, handle }: { path: string; handle: string }): VNode {
  const sessions = useApi<{ sessions: Session[] }>(`${path}/sessions`);
  const rows = sessions.data?.sessions.map(({ id, client, scope, created, refreshed }) => [
    client,
    scope,
    time(created),
    time(refreshed),
    <Form key={id} submit="End session" confirm={`End the session of ${handle} with ${client}, opened ${time(created)}?`} action={() => api("POST", `${path}/revoke`, { session: id })} />,
  ]);
  const issueToken = async (): Promise<string> => {
    const { token, expires_in_s } = await api<{ token: string; expires_in_s: number }>("POST", `${path}/token`, { purpose: "reset-password" });
    return `Give the owner this code, which lasts ${expires_in_s / 60} minutes: ${token}`;
  };
  return (
    <Card title="Sessions" of={sessions}>
      <Table head={["Client", "Scope", "Opened", "Refreshed", ""]} rows={rows} empty="No sessions." />
      <Form submit="Create a password reset code" quiet action={issueToken} />
    </Card>
  );
}

function Actions({ account: { did, handle, state, blob_bytes } }: { account: PdsAccount }): VNode {
  // By DID, because a handle can pass to another account.
  const path = `/v1/pds/accounts/${encodeURIComponent(did)}`;
  const change = (what: string) => (): Promise<unknown> => api("POST", `${path}/${what}`);
  const undo = UNDO[state];
  return (
    <>
      <Sessions path={path} handle={handle} />
      <Card title="Handle">
        <Form submit="Change handle" action={(field) => api("POST", `${path}/handle`, { handle: field("handle") })}><label class="wide">New handle <input name="handle" required /></label></Form>
      </Card>
      <Card title="Moderation">
        <div class="row">
          {undo && <Form submit={undo[0]} action={change(undo[1])} />}
          {!["locked", "taken down"].includes(state) && <Form submit="Lock" confirm={`Block all reads and writes of ${handle} until it is unlocked?`} action={change("lock")} />}
          {state !== "taken down" && <Form submit="Take down" confirm={`Stop serving ${handle}, and announce a takedown to relays? Its data stays.`} action={change("takedown")} />}
          <Form submit="Erase" confirm={`Permanently delete the records, blobs (${bytes(blob_bytes)}) and signing key of ${handle} (${did})?`} typed={handle} action={change("erase")} />
        </div>
      </Card>
    </>
  );
}

export function PdsAccountPage({ name }: { name: string }): VNode {
  const loaded = useApi<PdsAccount>(`/v1/pds/accounts/${encodeURIComponent(name)}`, 5000);
  const account = loaded.data;
  return (
    <>
      <Card title={`PDS account ${account?.handle ?? name}`} of={loaded}>
        {account && <Facts of={{ State: <PdsState of={account} />, DID: account.did, Created: time(account.created_ms), Revision: account.rev, Blobs: bytes(account.blob_bytes) }} />}
      </Card>
      {account && account.state !== "erased" && <Actions account={account} />}
    </>
  );
}
