import type { ComponentChildren, VNode } from "preact";
import { useState } from "preact/hooks";
import { type Loaded, session } from "./api";
import { Prose } from "./prose";

export type Tone = "good" | "warn" | "bad";
type Children = { children?: ComponentChildren };

/** What the server shows for a name outside the key's account and prefixes. */
const RESTRICTED = "(restricted)";
const NAMES_MAX = 10;
const PAGE_ROWS = 25;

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

export const plural = (value: number, noun: string): string => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
export const commaList = (text: string): string[] => text.split(",").map((item) => item.trim()).filter(Boolean);
export const listed = (names: string[]): string => names.slice(0, NAMES_MAX).join(", ") + (names.length > NAMES_MAX ? ` and ${count(names.length - NAMES_MAX)} more` : "");

/** A link to the page of one item. With `account`, following it also chooses that account. */
export function Link({ page, to, account, children }: { page: string; to: string; account?: string } & Children): VNode {
  if (to === RESTRICTED) return <span class="muted">{to}</span>;
  const chooseAccount = account === undefined ? undefined : () => session.set("account", account);
  return <a href={`#${page}/${encodeURIComponent(to)}`} onClick={chooseAccount}>{children ?? to}</a>;
}

export function Meter({ label, used, limit }: { label: string; used: number; limit: number }): VNode {
  const share = limit ? used / limit : 1;
  return <span class="meter"><meter aria-label={label} value={share} low={0.8} high={0.999} optimum={0} /> {Math.floor(share * 100)}%</span>;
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
      {of?.error && <p role="alert" class="bad"><Prose text={of.error.message} />{of.data ? " Showing the last response." : ""}</p>}
      {!of || of.data ? children : !of.error && <p class="muted">Loading…</p>}
    </section>
  );
}

export function Table({ head, rows = [], empty = "" }: { head: string[]; rows?: ComponentChildren[][]; empty?: string }): VNode {
  if (!rows.length) return <p class="muted"><Prose text={empty} /></p>;
  return (
    <div class="scroll" tabIndex={0}>
      <table>
        <thead><tr>{head.map((name) => <th>{name}</th>)}</tr></thead>
        <tbody>{rows.map((row) => <tr>{row.map((cell, column) => <td data-label={head[column]}>{cell}</td>)}</tr>)}</tbody>
      </table>
    </div>
  );
}

/** Resolves to what is shown afterwards, if that is text. */
export type Action = (field: (name: string) => string, all: FormData, progress: (text: string) => void) => Promise<unknown>;

interface FormProps extends Children {
  submit: string;
  /** The button's name for screen readers, where its text is not enough. */
  label?: string;
  /** Asked before an action that cannot be undone. */
  confirm?: string;
  /** A name that must be typed to confirm. */
  typed?: string;
  disabled?: boolean;
  /** The action changes nothing that the page shows. */
  quiet?: boolean;
  action: Action;
}

export function Form({ submit, label, confirm, typed, disabled, quiet, action, children }: FormProps): VNode {
  const [state, setState] = useState<{ busy?: boolean; done?: unknown; error?: string }>({});
  const run = async (event: Event): Promise<void> => {
    event.preventDefault();
    const data = new FormData(event.currentTarget as HTMLFormElement);
    if (state.busy || disabled) return;
    if (typed) {
      const entered = window.prompt(`${confirm}\n\nType ${typed} to confirm.`);
      if (entered?.trim() !== typed.trim()) return setState(entered === null ? {} : { error: `That is not ${typed}. Nothing was deleted.` });
    } else if (confirm && !window.confirm(confirm)) return;
    setState({ busy: true });
    const result = action((name) => String(data.get(name) ?? "").trim(), data, (done) => setState({ busy: true, done }));
    setState(await result.then((done) => ({ done }), (error: Error) => ({ error: error.message })));
    if (!quiet) dispatchEvent(new Event("changed"));
  };
  return (
    <form onSubmit={run}>
      {children}
      <button aria-label={label} aria-disabled={state.busy || disabled} class={confirm ? "danger" : quiet ? "" : "primary"}>{submit}{state.busy && "…"}</button>
      {state.error && <p role="alert" class="bad"><Prose text={state.error} /></p>}
      {typeof state.done === "string" && <p role="status" class="good">{state.done}</p>}
    </form>
  );
}

/** One page of a list that is in memory, and the buttons that change it. */
export function useSlice<T>(items: T[]): [T[], VNode | false] {
  const [wanted, setFirst] = useState(0);
  const first = wanted < items.length ? wanted : 0;
  const end = Math.min(first + PAGE_ROWS, items.length);
  const buttons = items.length > PAGE_ROWS && (
    <div class="row">
      <button aria-disabled={!first} onClick={() => setFirst(Math.max(0, first - PAGE_ROWS))}>Previous</button>
      <span class="muted">{count(first + 1)}–{count(end)} of {count(items.length)}</span>
      <button aria-disabled={end === items.length} onClick={() => setFirst(end < items.length ? end : first)}>Next</button>
    </div>
  );
  return [items.slice(first, end), buttons];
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
