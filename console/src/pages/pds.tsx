import type { VNode } from "preact";
import { useApi } from "../api";
import { Card, Table, time } from "../ui";

export function PdsPage(): VNode {
  const pds = useApi<{ accounts: { handle: string; did: string; state: string; created_ms: number }[] }>("/v1/pds/accounts");
  const rows = pds.data?.accounts.map((account) => [account.handle, account.did, account.state.split(",")[0], time(account.created_ms)]);
  return <Card title="PDS accounts" of={pds}><Table head={["Handle", "DID", "State", "Created"]} rows={rows} empty="No PDS accounts." /></Card>;
}
