// Derives short-lived stream tokens from an API key.

import { TOKENS, Transport, type QueueOptions } from "./transport.js";

export interface StreamTokenOptions extends QueueOptions {
  /** Also covers the streams below the path. */
  prefix?: boolean;
  /** Defaults to `read`. */
  scopes?: ("read" | "append" | "create" | "snapshot" | "delete")[];
  /** Defaults to 15 minutes, and is at most a day. */
  expiresSeconds?: number;
}

/** A token that a browser can use on the stream at `path`. The option `token` is the API key. Rejects with a `QueueError`. */
export async function streamToken(path: string, options: StreamTokenOptions = {}): Promise<string> {
  const { prefix, scopes, expiresSeconds, url, token, nodes, retryForMs, ...rest } = options;
  if (Object.keys(rest).length) throw new TypeError(`unknown options: ${Object.keys(rest).join(", ")}`);
  const transport = new Transport(TOKENS, { url, token, nodes, retryForMs });
  try {
    const request = { [prefix ? "prefix" : "stream"]: path, scopes, expires_in_s: expiresSeconds };
    return (await transport.request<{ token: string }>("POST", "", request)).token;
  } finally {
    await transport.close();
  }
}
