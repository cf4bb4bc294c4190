import type { VNode } from "preact";

/** Messages name pages of the manual by their source files, which an operator does not have. */
const MANUAL_PAGE = /(?<=\b[Ss]ee )docs\/(\w+)\/([\w-]+)\.md(#[\w-]+)?/g;

/** A message that was written for a terminal, with its commands in backticks. */
export function Prose({ text }: { text: string }): VNode {
  const plain = text.replace(MANUAL_PAGE, (_, part: string, page: string) => `the ${part} manual on “${page.replaceAll("-", " ")}”`);
  return <>{plain.split(/`([^`]+)`/).map((piece, index) => (index % 2 ? <code>{piece}</code> : piece))}</>;
}
