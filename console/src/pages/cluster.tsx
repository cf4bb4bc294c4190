import type { VNode } from "preact";
import { useApi } from "../api";
import { type Group, type Spool, type Verdict, groupRisk, spoolRisk } from "../durability";
import { Badge, Card, Table, count } from "../ui";
import { SpoolTable, Verdicts } from "./spools";

interface Cluster {
  pds_node: number;
  nodes: { id: number; url: string; peer_address: string; witness: boolean; state: string; up: boolean; error: string | null }[];
  groups: Group[];
  control: Group;
}

export function Nodes(): VNode {
  const cluster = useApi<Cluster>("/v1/admin/cluster", 1000);
  const spools = useApi<{ spools: Spool[] }>("/v1/spools", 1000);
  const rows = ({ nodes, groups, control, pds_node }: Cluster) =>
    nodes.filter((node) => node.state !== "removed").map((node) => {
      const replicas = groups.flatMap((group) => group.replicas).filter((replica) => replica.node === node.id);
      const risks: Verdict[] = [
        ...groupRisk("Streams", groups, node.id),
        ...groupRisk("Keys and elections", [control], node.id),
        ...(spools.data?.spools ?? []).flatMap((spool) => spoolRisk(spool, node.id)),
      ];
      if (node.id === pds_node) risks.push(["warn", "PDS: not replicated; it would need its backup."]);
      return [
        `${node.id}${node.witness ? " (witness)" : ""}`,
        <Badge tone={node.up ? "good" : "bad"}>{node.up ? node.state : "down"}</Badge>,
        node.url || node.peer_address || location.host,
        `${replicas.length}, leads ${groups.filter((group) => group.leader === node.id).length}`,
        node.up ? count(replicas.reduce((sum, replica) => sum + replica.lag, 0)) : "unknown",
        node.up ? <Verdicts of={risks.length ? risks : [["good", "Nothing lost; service continues."]]} /> : node.error,
      ];
    });
  return (
    <>
      <Card title="Nodes" of={cluster}>
        <Table head={["Node", "State", "Address", "Stream groups", "Lag", "If it died now"]} rows={cluster.data && rows(cluster.data)} />
        <p class="muted">Covers streams, keys, the PDS and the spools below. Lag is in log entries.</p>
      </Card>
      <SpoolTable spools={spools} />
    </>
  );
}
