import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { api, useApi } from "../api";
import { Card, Form, Table, count, time, usePages } from "../ui";

export const STATES = ["ready", "leased", "delayed", "dead"] as const;

interface Message {
  id: string;
  state: string;
  body: string;
  encoding: string;
  attempts: number;
  attributes: Record<string, string>;
  group: string | null;
  priority: number;
  sentAt: string;
  reason?: string;
  /** For a dead letter in another queue. */
  sourceQueue?: string;
}

interface Task {
  id: string;
  state: string;
  moved: number;
  skipped: number;
  reason: string | null;
}

const BODY_CHARACTERS = 2000;
const POLL_MS = 300;

/** Redrives some or all dead messages, and waits for the outcome. */
async function redrive(path: string, ids?: string[]): Promise<string> {
  let task = await api<Task>("POST", `${path}/redrive`, { ids });
  while (task.state === "running") {
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    task = await api<Task>("GET", `/v1/tasks/${encodeURIComponent(task.id)}`);
  }
  const moved = `${count(task.moved)} ${task.moved === 1 ? "message" : "messages"} redriven`;
  if (task.state === "cancelled") throw new Error(`Cancelled with ${moved}. ${task.reason ?? ""}`);
  if (task.skipped) throw new Error(`${moved}, and ${count(task.skipped)} left: ${task.reason}`);
  return task.moved ? `${moved}.` : "There was no dead message to redrive.";
}

const shorten = (text: string): string => (text.length > BODY_CHARACTERS ? `${text.slice(0, BODY_CHARACTERS)}…` : text);

function Details({ message }: { message: Message }): VNode {
  const own = [message.group && ["group", message.group], message.priority > 0 && ["priority", String(message.priority)], message.sourceQueue && ["failed in", message.sourceQueue]];
  return (
    <>
      {own.map((pair) => pair && <div class="muted">{pair[0]} {pair[1]}</div>)}
      {Object.entries(message.attributes).map(([name, value]) => <div class="attribute"><b>{name}</b> {shorten(value)}</div>)}
    </>
  );
}

function List({ path, state }: { path: string; state: string }): VNode {
  const [page, pager] = usePages();
  const { data, error } = useApi<{ messages: Message[]; cursor?: string }>(`${path}/messages?limit=20${state && `&state=${state}`}${page}`, 3000);
  const rows = data?.messages.map((message) => [
    message.id,
    message.state,
    message.attempts,
    time(message.sentAt),
    <pre>{message.encoding === "base64" && <i>base64: </i>}{shorten(message.body)}</pre>,
    <Details message={message} />,
    message.reason,
    <div class="row" key={message.id}>
      {(message.state === "dead" || message.sourceQueue) && <Form submit="Retry" action={() => redrive(path, [message.id])} />}
      <Form submit="Delete" confirm={`Delete message ${message.id}?`} action={() => api("DELETE", `${path}/messages/${message.id}`)} />
    </div>,
  ]);
  const empty = error?.message ?? (data ? "No messages." : "Loading…");
  return <><Table head={["ID", "State", "Attempts", "Sent", "Body", "Attributes", "Last failure", ""]} rows={rows} empty={empty} />{pager(data?.cursor)}</>;
}

export function Messages({ name, path }: { name: string; path: string }): VNode {
  const [state, setState] = useState("");
  return (
    <Card title="Messages">
      <div class="row">
        <select aria-label="State" onChange={(event) => setState(event.currentTarget.value)}>
          <option value="">all states</option>
          {STATES.map((state) => <option>{state}</option>)}
        </select>
        <Form submit="Redrive failed messages" action={() => redrive(path)} />
        <Form submit="Purge" confirm={`Delete every message of ${name}?`} action={() => api("POST", `${path}/purge`, {})} />
      </div>
      <List key={state} path={path} state={state} />
    </Card>
  );
}

/** Lines of NAME=VALUE. */
function parseAttributes(text: string): Record<string, string> {
  const pairs = text.split(/[\r\n]+/).filter(Boolean).map((line) => /^([^=]+)=(.*)$/.exec(line)?.slice(1).map((part) => part.trim()));
  if (pairs.includes(undefined)) throw new Error("Write each attribute as NAME=VALUE, on a line of its own.");
  return Object.fromEntries(pairs as string[][]);
}

export function SendForm({ path }: { path: string }): VNode {
  const send = async (field: (name: string) => string, all: FormData): Promise<string> => {
    const message = { body: all.get("body"), key: field("key") || undefined, group: field("group") || undefined, attributes: parseAttributes(field("attributes")) };
    const sent = await api<{ id: string; duplicate?: boolean }>("POST", `${path}/messages`, message);
    return `${sent.duplicate ? "Duplicate of" : "Sent"} message ${sent.id}.`;
  };
  return (
    <Card title="Send a message">
      <Form submit="Send" action={send}>
        <label class="wide">Body <textarea name="body" rows={2} /></label>
        <label>Attributes <textarea name="attributes" rows={2} placeholder="NAME=VALUE" /></label>
        <label>Dedup key <input name="key" placeholder="none" /></label>
        <label>Group <input name="group" placeholder="none" /></label>
      </Form>
    </Card>
  );
}
