import type { VNode } from "preact";
import { useApi } from "../api";
import type { Group, Spool, Verdict } from "../durability";
import { Badge, Card, Table, count } from "../ui";
import { SpoolTable, Verdicts } from "./spools";

interface Loss {
  effect: string;
  scope: string;
  message: string;
}

interface Cluster {
  nodes: { id: number; url: string; peer_address: string; witness: boolean; state: string; up: boolean; unheard: number[]; error: string | null; if_lost: Loss[] }[];
  groups: Group[];
  control: Group;
  clustered: boolean;
  /** Null until the cluster replicates it. */
  pds: Group | null;
}

export function Nodes(): VNode {
  const cluster = useApi<Cluster>("/v1/admin/cluster", 1000);
  const spools = useApi<{ spools: Spool[] }>("/v1/spools", 1000);
  const rows = ({ nodes, groups, control, pds }: Cluster) =>
    nodes.filter((node) => node.state !== "removed").map((node) => {
      const replicas = groups.flatMap((group) => group.replicas).filter((replica) => replica.node === node.id);
      const lag = [...groups, control, ...(pds ? [pds] : [])].flatMap((group) => group.replicas).reduce((sum, replica) => sum + (replica.node === node.id ? replica.lag : 0), 0);
      const pdsRole = pds?.leader === node.id ? "leader" : pds?.replicas.some((replica) => replica.node === node.id) ? "replica" : "none";
      const isHeard = nodes.some((other) => other.up && !other.unheard.includes(node.id));
      const risks = node.if_lost.map(({ effect, scope, message }): Verdict => [effect === "data_lost" || !scope.startsWith("spool ") ? "bad" : "warn", message]);
      return [
        `${node.id}${node.witness ? " (witness)" : ""}`,
        <Badge tone={node.up ? "good" : "bad"}>{node.up ? node.state : isHeard ? "link down" : "down"}</Badge>,
        node.url || node.peer_address || location.host,
        `${replicas.length}, leads ${groups.filter((group) => group.leader === node.id).length}`,
        ...(pds ? [pdsRole] : []),
        node.up ? count(lag) : "unknown",
        node.up ? <Verdicts of={risks.length ? risks : [["good", "Nothing lost; service continues."]]} /> : node.error,
      ];
    });
  return (
    <>
      <Card title="Nodes" of={cluster}>
        <Table head={["Node", "State", "Address", "Stream groups", ...(cluster.data?.pds ? ["PDS"] : []), "Lag", "If it died now"]} rows={cluster.data && rows(cluster.data)} />
        <p class="muted">
          Covers streams, keys{cluster.data?.pds && ", the PDS"} and the spools of all accounts. Lag is in log entries.
          {cluster.data?.clustered && !cluster.data.pds && " The PDS, if enabled, is not replicated yet."}
        </p>
      </Card>
      <SpoolTable spools={spools} />
    </>
  );
}
