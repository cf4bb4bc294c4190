import type { ComponentChildren, VNode } from "preact";
import { useState } from "preact/hooks";
import type { Loaded } from "./api";

export type Tone = "good" | "warn" | "bad";
type Children = { children?: ComponentChildren };

export const count = (value?: number | null): string => value?.toLocaleString("en") ?? "–";
export const time = (value?: number | string | null): string => (value ? new Date(value).toLocaleString() : "–");

export function bytes(value?: number | null): string {
  if (value == null) return "–";
  const power = Math.min(4, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  return `${(value / 1024 ** power).toFixed(power ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function duration(ms: number): string {
  const units: [string, number][] = [["day", 86_400_000], ["hour", 3_600_000], ["minute", 60_000]];
  const [unit, size] = units.find(([, size]) => ms >= size) ?? ["second", 1000];
  return Math.round(ms / size).toLocaleString("en", { style: "unit", unit, unitDisplay: "long" });
}

export const ago = (ms: number): string => (ms > Date.now() + 60_000 ? time(ms) : `${duration(Math.max(0, Date.now() - ms))} ago`);

/** A link to the page of one queue, stream or database. */
export function Link({ page, to }: { page: string; to: string }): VNode {
  return <a href={`#${page}/${encodeURIComponent(to)}`}>{to}</a>;
}

/** Names and values. A name without a value is left out. */
export function Facts({ of }: { of: Record<string, ComponentChildren> }): VNode {
  return <dl>{Object.entries(of).map(([name, value]) => value && <><dt>{name}</dt><dd>{value}</dd></>)}</dl>;
}

export function Search({ label, onSearch }: { label: string; onSearch: (text: string) => void }): VNode {
  const search = (event: Event): void => {
    event.preventDefault();
    onSearch(String(new FormData(event.currentTarget as HTMLFormElement).get("text")).trim());
  };
  return <form role="search" onSubmit={search}><label class="wide">{label} <input name="text" type="search" /></label><button>Search</button></form>;
}

export function Badge({ tone, children }: { tone: Tone } & Children): VNode {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export function Card({ title, of, children }: { title: string; of?: Loaded<unknown> } & Children): VNode {
  return (
    <section aria-label={title}>
      <h2>{title}</h2>
      {of?.error && <p role="alert" class="bad">{of.error.message}{of.data ? " Showing the last response." : ""}</p>}
      {!of || of.data ? children : !of.error && <p class="muted">Loading…</p>}
    </section>
  );
}

export function Table({ head, rows = [], empty }: { head: string[]; rows?: ComponentChildren[][]; empty?: string }): VNode {
  if (!rows.length) return <p class="muted">{empty}</p>;
  return (
    <div class="scroll" tabIndex={0}>
      <table>
        <thead><tr>{head.map((name) => <th>{name}</th>)}</tr></thead>
        <tbody>{rows.map((row) => <tr>{row.map((cell, column) => <td data-label={head[column]}>{cell}</td>)}</tr>)}</tbody>
      </table>
    </div>
  );
}

interface FormProps extends Children {
  submit: string;
  /** Asked before an action that cannot be undone. */
  confirm?: string;
  /** Resolves to what is shown afterwards, if that is text. */
  action: (field: (name: string) => string, all: FormData) => Promise<unknown>;
}

export function Form({ submit, confirm, action, children }: FormProps): VNode {
  const [state, setState] = useState<{ busy?: boolean; done?: unknown; error?: string }>({});
  const run = async (event: Event): Promise<void> => {
    event.preventDefault();
    const data = new FormData(event.currentTarget as HTMLFormElement);
    if (state.busy) return;
    if (confirm && !window.confirm(confirm)) return;
    setState({ busy: true });
    const result = action((name) => String(data.get(name) ?? "").trim(), data);
    setState(await result.then((done) => ({ done }), (error: Error) => ({ error: error.message })));
    dispatchEvent(new Event("changed"));
  };
  return (
    <form onSubmit={run}>
      {children}
      <button aria-disabled={state.busy} class={confirm ? "danger" : "primary"}>{submit}{state.busy && "…"}</button>
      {state.error && <p role="alert" class="bad">{state.error}</p>}
      {typeof state.done === "string" && <p role="status" class="good">{state.done}</p>}
    </form>
  );
}

/** The query parameter of the current page, and the buttons that change it. */
export function usePages(): [string, (next?: string | null) => VNode] {
  const [cursors, setCursors] = useState<string[]>([]);
  const buttons = (next?: string | null): VNode => (
    <div class="row">
      {cursors.length > 0 && <button onClick={() => setCursors(cursors.slice(1))}>Previous</button>}
      {next && <button onClick={() => setCursors([next, ...cursors])}>Next</button>}
    </div>
  );
  return [cursors.length ? `&cursor=${encodeURIComponent(cursors[0])}` : "", buttons];
}
