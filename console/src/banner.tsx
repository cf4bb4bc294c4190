import type { VNode } from "preact";
import { useApi } from "./api";

interface Problem {
  code?: string;
  severity: string;
  message: string;
  command?: string;
}

function Notice({ problems }: { problems: Problem[] }): VNode {
  const isNotice = problems.every((problem) => problem.severity === "notice");
  const [tone, title] = problems.some((problem) => problem.severity === "outage") ? ["bad", "Outage"] : ["warn", isNotice ? "Notice" : "At risk"];
  const lines = problems.map(({ message, command }) => <li>{message}{command && <> – <code>{command}</code></>}</li>);
  return <div class={`banner ${tone}`} role="alert"><b>{title}</b><ul>{lines}</ul></div>;
}

/** Shown on every page. A key without the admin scope learns only whether the node is ready. */
export function Banner({ admin, listsQueues }: { admin: boolean; listsQueues: boolean }): VNode | null {
  const { data, error } = useApi<{ details?: Problem[] }>(admin ? "/v1/admin/problems" : "/readyz", 2000);
  if (error) return <Notice problems={[{ severity: "outage", message: error.status === 0 ? error.message : `This node does not serve requests: ${error.message}` }]} />;
  // Other notices describe the setup. These are about failed jobs. Dead letters can stay for days, so not every page shows them.
  const notices = listsQueues ? ["messages_expired", "dead_letters"] : ["messages_expired"];
  const problems = data?.details?.filter((problem) => problem.severity !== "notice" || notices.includes(problem.code ?? "")) ?? [];
  return problems.length ? <Notice problems={problems} /> : null;
}
