import type { VNode } from "preact";
import { Form } from "./ui";

/** Quotes a word for a POSIX shell. */
const quote = (word: string): string => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/** A `highwater` command to paste into a shell. */
export function Command({ name, words }: { name: string; words: string[] }): VNode {
  const command = ["highwater", ...words].map(quote).join(" ");
  const copy = async (): Promise<string> => {
    if (!navigator.clipboard) throw new Error("The browser allows copying only over HTTPS. Select the command instead.");
    await navigator.clipboard.writeText(command);
    return "Copied.";
  };
  return <Form key={command} submit="Copy" label={`Copy the ${name} command`} quiet action={copy}><pre class="command wide">{command}</pre></Form>;
}
