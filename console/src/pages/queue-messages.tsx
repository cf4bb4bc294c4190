import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { api, useApi } from "../api";
import { Attributes, Body } from "../message-view";
import { type MessagePage, STATES, isDead, redrive } from "../messages";
import { Card, Form, Link, Table, time, usePages } from "../ui";

function List({ name, path, state }: { name: string; path: string; state: string }): VNode {
  const [page, pager] = usePages();
  const { data, error } = useApi<MessagePage>(`${path}/messages?limit=20${state && `&state=${state}`}${page}`, 3000);
  const rows = data?.messages.map((message) => [
    message.id,
    message.state,
    message.attempts,
    time(message.sentAt),
    <Body of={message} />,
    <Attributes of={message} />,
    message.reason,
    <div class="row" key={message.id}>
      {isDead(message) && <Form submit="Retry" action={(_field, _all, progress) => redrive(path, progress, [message.id])} />}
      <Form submit="Delete" confirm={`Permanently delete the ${message.state} message ${message.id} from ${name}?`} action={() => api("DELETE", `${path}/messages/${message.id}`)} />
    </div>,
  ]);
  const empty = error?.message ?? (data ? "No messages." : "Loading…");
  return <><Table head={["ID", "State", "Attempts", "Sent", "Body", "Attributes", "Last failure", ""]} rows={rows} empty={empty} />{pager(data?.cursor)}</>;
}

export function Messages({ name, path, contents }: { name: string; path: string; contents: string }): VNode {
  const [state, setState] = useState("");
  return (
    <Card title="Messages">
      <div class="row">
        <select aria-label="State" onChange={(event) => setState(event.currentTarget.value)}>
          <option value="">all states</option>
          {STATES.map((state) => <option>{state}</option>)}
        </select>
        <Form submit="Redrive failed messages" action={(_field, _all, progress) => redrive(path, progress)} />
        <Form submit="Purge" confirm={`Permanently delete every message of ${name}? ${contents}`} action={() => api("POST", `${path}/purge`, {})} />
        <Link page="dead-letters" to={name}>Search its dead letters</Link>
      </div>
      <List key={state} name={name} path={path} state={state} />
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
    const message = { body: all.get("body"), key: field("key") || undefined, uniqueKey: field("uniqueKey") || undefined, group: field("group") || undefined, attributes: parseAttributes(field("attributes")) };
    const sent = await api<{ id: string; duplicate?: boolean }>("POST", `${path}/messages`, message);
    return `${sent.duplicate ? "Duplicate of" : "Sent"} message ${sent.id}.`;
  };
  return (
    <Card title="Send a message">
      <Form submit="Send" action={send}>
        <label class="wide">Body <textarea name="body" rows={2} /></label>
        <label>Attributes <textarea name="attributes" rows={2} placeholder="NAME=VALUE" /></label>
        <label>Dedup key <input name="key" placeholder="none" /></label>
        <label>Unique key <input name="uniqueKey" placeholder="none" /></label>
        <label>Group <input name="group" placeholder="none" /></label>
      </Form>
    </Card>
  );
}
