import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { type ApiError, api, useApi, useLoaded } from "../api";
import { Attributes, Body, ScanStatus } from "../message-view";
import { type Message, type MessagePage, type Queue, type Source, allQueues, depth, isDead, queuePath, redrive, useScan } from "../messages";
import { type Action, Badge, Card, Form, Link, Search, Table, count, listed, plural, time, useSlice } from "../ui";

const REASONS_MAX = 8;
/** A browser opens six connections, and the banner needs one. */
const PARALLEL_DELETES = 4;

const reasonOf = (message: Message): string => message.reason || "no reason given";

export function DeadLettersPage(): VNode {
  const queues = useLoaded("queues", () => allQueues(), 5000);
  const sources = Map.groupBy(queues.data ?? [], (queue) => queue.deadLetter);
  const held = ({ name, stats }: Queue): number => (sources.has(name) ? depth(stats) : (stats?.dead ?? 0));
  const rows = queues.data?.filter((queue) => held(queue) || !queue.stats).toSorted((a, b) => held(b) - held(a)).map((queue) => [
    <Link page="dead-letters" to={queue.name} />,
    queue.stats ? count(held(queue)) : <Badge tone="bad">unavailable</Badge>,
    listed((sources.get(queue.name) ?? [queue]).map(({ name }) => name)),
  ]);
  return <Card title="Dead letters" of={queues}><Table head={["Queue", "Messages", "Failed in"]} rows={rows} empty="The queues that your key may see in this account have no dead letters." /></Card>;
}

/** In a dead-letter queue they are ordinary messages. Any other queue lists its own by state, however long its backlog. */
async function locate(queue: string): Promise<Source[]> {
  const [queues, first] = await Promise.all([allQueues(), api<MessagePage>("GET", `${queuePath(queue)}/messages`)]);
  const isTarget = queues.some((other) => other.deadLetter === queue) || first.messages.some(({ sourceQueue }) => sourceQueue && sourceQueue !== queue);
  return [{ queue, query: isTarget ? {} : { state: "dead" } }];
}

function contains(message: Message, text: string): boolean {
  const { id, body, encoding, reason, key, group, sourceQueue, attributes } = message;
  const decoded = text && encoding === "base64" ? new TextDecoder().decode(Uint8Array.from(atob(body), (byte) => byte.charCodeAt(0))) : "";
  const fields = [body, decoded, reason, key, group, sourceQueue, ...Object.entries(attributes).map((pair) => pair.join("="))];
  return !text || id === text || fields.some((field) => field?.toLowerCase().includes(text.toLowerCase()));
}

/** A redriven message keeps its ID, so one that was redriven since the list was read must not be deleted. */
async function deleteIfDead(url: string): Promise<boolean> {
  try {
    if (!isDead(await api<Message>("GET", url))) return false;
    await api("DELETE", url);
    return true;
  } catch (error) {
    if ((error as ApiError).status === 404) return false;
    throw error;
  }
}

async function deleteAll(path: string, ids: string[], progress: (text: string) => void): Promise<string> {
  let deleted = 0;
  for (let first = 0; first < ids.length; first += PARALLEL_DELETES) {
    const results = await Promise.allSettled(ids.slice(first, first + PARALLEL_DELETES).map((id) => deleteIfDead(`${path}/messages/${id}`)));
    deleted += results.filter((result) => result.status === "fulfilled" && result.value).length;
    const failure = results.find((result) => result.status === "rejected");
    if (failure) throw new Error(`Stopped with ${plural(deleted, "message")} deleted: ${failure.reason.message}`);
    progress(`${count(deleted)} of ${count(ids.length)}`);
  }
  return `${plural(deleted, "message")} deleted${deleted < ids.length ? `; ${count(ids.length - deleted)} already redriven or removed` : ""}.`;
}

function Reasons({ of: messages, chosen, choose }: { of: Message[]; chosen: string; choose: (reason: string) => void }): VNode {
  const groups = [...Map.groupBy(messages, reasonOf)].toSorted(([, a], [, b]) => b.length - a.length);
  return (
    <div class="row reasons" role="group" aria-label="Filter by reason">
      {groups.filter(([reason], rank) => rank < REASONS_MAX || reason === chosen).map(([reason, { length }]) => (
        <button key={reason} aria-pressed={reason === chosen} onClick={() => choose(reason === chosen ? "" : reason)}><b>{count(length)}</b> {reason}</button>
      ))}
      {groups.length > REASONS_MAX && <span class="muted">of {count(groups.length)} reasons</span>}
    </div>
  );
}

export function DeadLetterPage({ name }: { name: string }): VNode {
  const path = queuePath(name);
  const queue = useApi<Queue>(path);
  const [text, setText] = useState("");
  const [reason, setReason] = useState("");
  const [checked, setChecked] = useState(new Set<string>());
  const scan = useScan(text, () => locate(name), (message) => isDead(message) && contains(message, text));
  const activeReason = scan.found.some((message) => reasonOf(message) === reason) ? reason : "";
  const matching = scan.found.filter((message) => !activeReason || reasonOf(message) === activeReason);
  const [shown, pager] = useSlice(matching);
  // A filter also narrows the selection, so that no action reaches a message that it hides.
  const ids = matching.map(({ id }) => id).filter((id) => checked.has(id));
  const allChecked = ids.length > 0 && ids.length === matching.length;
  const toggle = (id: string): void => setChecked(new Set(checked.has(id) ? ids.filter((other) => other !== id) : [...ids, id]));
  const thenRefresh = (action: Action): Action => (...input) => action(...input).finally(() => {
    setChecked(new Set());
    scan.restart();
  });
  const rows = shown.map((message) => [
    <label class="check"><input type="checkbox" aria-label={`Select message ${message.id}`} checked={checked.has(message.id)} onChange={() => toggle(message.id)} /> {message.id}</label>,
    <div class="bad attribute">{reasonOf(message)}</div>,
    count(message.sourceAttempts ?? message.attempts),
    time(message.sentAt),
    <Body of={message} />,
    <Attributes of={message} />,
  ]);
  return (
    <Card title={`Dead letters in ${name}`} of={queue}>
      <p class="muted">
        Queue <Link page="queues" to={name} />.
        {queue.data?.deadLetter && <> Messages that fail in it go to <Link page="dead-letters" to={queue.data.deadLetter} />.</>}
      </p>
      <Search label="Body, reason, attribute or ID" onSearch={setText} />
      <Reasons of={scan.found} chosen={activeReason} choose={setReason} />
      <ScanStatus scan={scan} noun="dead letter" />
      <div class="row toolbar">
        <label class="check">
          <input type="checkbox" checked={allChecked} onChange={() => setChecked(new Set(allChecked ? [] : matching.map(({ id }) => id)))} /> Select all {count(matching.length)}
        </label>
        <Form submit={`Redrive ${count(ids.length)} selected`} disabled={!ids.length} action={thenRefresh((field, _, progress) => redrive(path, progress, ids, field("to") || undefined))}>
          <input name="to" aria-label="Target queue" placeholder="to the queue it failed in" />
        </Form>
        <Form
          submit={`Delete ${count(ids.length)} selected`}
          disabled={!ids.length}
          confirm={`Permanently delete ${plural(ids.length, "dead letter")} from ${name}?\nIDs: ${listed(ids)}`}
          action={thenRefresh((_field, _all, progress) => deleteAll(path, ids, progress))}
        />
      </div>
      <Table head={["ID", "Why it failed", "Attempts", "Sent", "Body", "Attributes"]} rows={rows} />
      {pager}
    </Card>
  );
}
