import { useState } from "preact/hooks";
import { api } from "./api";

/** The text of each field of a form, by name. */
export type Texts = Record<string, string>;

export interface Draft {
  texts: Texts;
  edit: (name: string, text: string) => void;
  /** The properties of a field's input. */
  input: (name: string) => { name: string; value: string; onInput: (event: Event) => void };
  /** `patch` builds the request from the edited fields and the server's current ones, or returns null to cancel. */
  save: (patch: (edited: Texts, current: Texts) => object | null) => Promise<string>;
}

/** Edits the resource at `path`. Only edited fields are saved, and none that has changed on the server since it was shown. */
export function useDraft<T>(path: string, loaded: T | undefined, toTexts: (resource: T) => Texts): Draft {
  const [edits, setEdits] = useState<Record<string, { from: string; to: string }>>({});
  const shown = loaded ? toTexts(loaded) : {};
  const texts = { ...shown, ...Object.fromEntries(Object.entries(edits).map(([name, { to }]) => [name, to])) };
  const edit = (name: string, to: string): void => setEdits((old) => ({ ...old, [name]: { from: old[name]?.from ?? shown[name], to } }));
  const save: Draft["save"] = async (patch) => {
    const current = toTexts(await api<T>("GET", path));
    const changed = Object.entries(edits).filter(([name, { from, to }]) => ![from, current[name]].includes(to.trim()));
    const conflicts = changed.filter(([name, { from }]) => current[name] !== from).map(([name]) => name);
    if (conflicts.length) {
      setEdits(Object.fromEntries(changed.filter(([name]) => !conflicts.includes(name))));
      throw new Error(`Nothing was saved, because ${conflicts.join(" and ")} changed on the server. The form now shows the new value.`);
    }
    const body = changed.length ? patch(Object.fromEntries(changed.map(([name, { to }]) => [name, to.trim()])), current) : null;
    if (body) await api("PATCH", path, body);
    if (body || !changed.length) setEdits({});
    return body ? "Saved." : "Nothing has changed.";
  };
  return { texts, edit, save, input: (name) => ({ name, value: texts[name], onInput: (event) => edit(name, (event.target as HTMLInputElement).value) }) };
}
