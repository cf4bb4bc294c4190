import type { VNode } from "preact";
import { useState } from "preact/hooks";
import type { Message, Scan } from "./messages";
import { plural } from "./ui";

const PREVIEW_CHARACTERS = 200;

function LongText({ text }: { text: string }): VNode {
  const [open, setOpen] = useState(false);
  if (text.length <= PREVIEW_CHARACTERS) return <>{text}</>;
  const toggle = <button class="link" aria-expanded={open} onClick={() => setOpen(!open)}>{open ? "Show less" : "Show all"}</button>;
  return <>{open ? text : `${text.slice(0, PREVIEW_CHARACTERS)}…`} {toggle}</>;
}

export function Body({ of: message }: { of: Message }): VNode {
  return <pre class="body">{message.encoding === "base64" && <i>base64: </i>}<LongText key={message.id} text={message.body} /></pre>;
}

export function Attributes({ of: message }: { of: Message }): VNode {
  const own = { key: message.key, group: message.group, priority: message.priority, "failed in": message.sourceQueue };
  return (
    <>
      {Object.entries(own).map(([name, value]) => (value ? <div class="muted attribute">{name} {value}</div> : null))}
      {Object.entries(message.attributes).map(([name, value]) => <div class="attribute"><b>{name}</b> <LongText text={value} /></div>)}
    </>
  );
}

/** Says how far a scan has come, so that a partial result never passes for the whole. */
export function ScanStatus({ scan, noun }: { scan: Scan; noun: string }): VNode {
  const [found, scanned] = [plural(scan.found.length, noun), plural(scan.scanned, "message")];
  const text = { running: `Reading… ${found} so far.`, paused: scan.scanned ? `${found} in the first ${scanned}.` : "Nothing was read.", done: `${found} found.` }[scan.state];
  return (
    <div class="row">
      <p role="status" class={scan.state === "paused" ? "warn" : "muted"}>{text}</p>
      {scan.error && <p role="alert" class="bad">{scan.error}</p>}
      {scan.state === "paused" && <button onClick={scan.resume}>Read further</button>}
      <button onClick={scan.restart}>Refresh</button>
    </div>
  );
}
