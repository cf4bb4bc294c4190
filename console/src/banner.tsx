import type { VNode } from "preact";
import { useApi } from "./api";
import { Prose } from "./prose";
import { plural } from "./ui";

interface Problem {
  code?: string;
  scope?: string;
  severity: string;
  message: string;
  command?: string;
}

/** Problems that are folded into the first one with the code `into`. None of them is an outage. */
const FOLDS = [
  { into: "node_down", codes: ["replicas_missing", "spool_copies_missing"], noun: "related problem" },
  { into: "database_unprotected", codes: ["database_unprotected"], noun: "more database" },
  { into: "dead_letters", codes: ["dead_letters"], noun: "more queue" },
];

/** The server's command saves what is left of a single node. */
function CorruptionRemedy({ command }: { command: string }): VNode | null {
  const { data } = useApi<{ nodes: { state: string; witness: boolean }[] }>("/v1/admin/cluster");
  if (!data) return null;
  if (data.nodes.filter((node) => node.state !== "removed" && !node.witness).length < 2) return <> – <code>{command}</code></>;
  return <>. The cluster rebuilds what another node has intact. Check the disk – <code>highwater cluster status --wait</code></>;
}

function Remedy({ problem: { code, scope, command } }: { problem: Problem }): VNode | null {
  if (!command) return null;
  if (command.includes("--except-damaged")) return <CorruptionRemedy command={command} />;
  return <> – <code>{command}</code>{code === "node_down" && ` on ${scope}, or replace the node if its disk is lost`}</>;
}

const describe = (problem: Problem): VNode => <><Prose text={problem.message} /><Remedy problem={problem} /></>;

function Lines({ problems }: { problems: Problem[] }): VNode {
  const folds = FOLDS.flatMap(({ into, codes, noun }) => {
    const first = problems.find(({ code }) => code === into);
    const rest = problems.filter((problem) => problem !== first && codes.includes(problem.code ?? ""));
    return first && rest.length ? [{ first, rest, noun }] : [];
  });
  const lines = problems.filter((problem) => !folds.some(({ rest }) => rest.includes(problem))).map((problem) => {
    const fold = folds.find(({ first }) => first === problem);
    return (
      <li key={`${problem.code} ${problem.scope}`}>
        {describe(problem)}
        {fold && <details><summary>{plural(fold.rest.length, fold.noun)}</summary><ul>{fold.rest.map((other) => <li>{describe(other)}</li>)}</ul></details>}
      </li>
    );
  });
  return <ul>{lines}</ul>;
}

function Notice({ problems }: { problems: Problem[] }): VNode {
  const isNotice = problems.every((problem) => problem.severity === "notice");
  const [tone, title] = problems.some((problem) => problem.severity === "outage") ? ["bad", "Outage"] : ["warn", isNotice ? "Notice" : "At risk"];
  return <div class={`banner ${tone}`} role="alert"><b>{title}</b><Lines problems={problems} /></div>;
}

/** Shown on every page. A key without the admin scope learns only whether the node is ready. */
export function Banner({ admin, showsDeadLetters }: { admin: boolean; showsDeadLetters: boolean }): VNode | null {
  const { data, error } = useApi<{ details?: Problem[] }>(admin ? "/v1/admin/problems" : "/readyz", 2000);
  if (error) return <Notice problems={[{ severity: "outage", message: error.status === 0 ? error.message : `This node does not serve requests: ${error.message}` }]} />;
  // Other notices describe the setup. These are about failed jobs. Dead letters can stay for days, so not every page shows them, and none during an outage.
  const isOutage = data?.details?.some((problem) => problem.severity === "outage");
  const notices = showsDeadLetters && !isOutage ? ["messages_expired", "dead_letters"] : ["messages_expired"];
  const problems = data?.details?.filter((problem) => problem.severity !== "notice" || notices.includes(problem.code ?? "")) ?? [];
  return problems.length ? <Notice problems={problems} /> : null;
}
