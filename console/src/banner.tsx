import type { VNode } from "preact";
import { useApi } from "./api";

interface Problems {
  /** What does not work, or works with fewer copies. */
  problems: string[];
  /** What needs an operator although everything works. */
  warnings: string[];
  /** Whether this node rejects requests. */
  outage: boolean;
}

function Notice({ tone, title, lines }: { tone: string; title: string; lines: string[] }): VNode {
  return <div class={`banner ${tone}`} role="alert"><b>{title}</b><ul>{lines.map((line) => <li>{line}</li>)}</ul></div>;
}

/** Shown on every page. A key without the admin scope learns only whether the node is ready. */
export function Banner({ admin }: { admin: boolean }): VNode | null {
  const { data, error } = useApi<Partial<Problems>>(admin ? "/v1/admin/problems" : "/readyz", 2000);
  if (error) return <Notice tone="bad" title="Outage" lines={[error.status === 0 ? error.message : `This node does not serve requests: ${error.message}`]} />;
  const lines = [...(data?.problems ?? []), ...(data?.warnings ?? [])];
  if (data?.outage) return <Notice tone="bad" title="Outage" lines={lines} />;
  return lines.length ? <Notice tone="warn" title="At risk" lines={lines} /> : null;
}
