// Rows of `highwater_outbox`. The extension supplies the table, checks each row and sends it.

import { coded, says, type Connection, type Statement } from "./driver.js";
import type { SendOptions } from "./messages.js";

// node:sqlite binds some empty arrays as NULL.
const INSERT = `INSERT INTO main.highwater_outbox (queue, body, "key", "group", priority, attributes, delay_seconds, ttl_seconds)
  VALUES (?, coalesce(?, x''), ?, ?, ?, ?, ?, ?)`;

export class Outbox {
  #insert?: Statement;

  constructor(private readonly db: Connection) {}

  enqueue(queue: string, body: string | Uint8Array, options: SendOptions = {}): void {
    const values = row(queue, body, options);
    try {
      this.insert(values);
    } catch (error) {
      throw says(error, "invalid_message") ? coded(error) : error;
    }
  }

  /** Even a prepared statement can miss the table, because a rollback can remove it again. */
  private insert(values: unknown[]): void {
    try {
      this.#insert ??= this.db.prepare(INSERT);
      this.#insert.run(...values);
    } catch (error) {
      if (!says(error, "no such table")) throw error;
      this.db.exec("SELECT highwater_create_outbox()");
      this.#insert = this.db.prepare(INSERT);
      this.#insert.run(...values);
    }
  }
}

function row(queue: string, body: string | Uint8Array, options: SendOptions): unknown[] {
  const { key, uniqueKey, group, priority, attributes, delaySeconds, ttlSeconds, ...rest } = options;
  if (Object.keys(rest).length) throw new TypeError(`unknown options: ${Object.keys(rest).join(", ")}`);
  if (typeof queue !== "string") throw new TypeError("the queue must be a name");
  if (typeof body !== "string" && !(body instanceof Uint8Array)) {
    throw new TypeError("the body must be a string or bytes; use JSON.stringify for other values");
  }
  for (const [name, value] of Object.entries({ priority, delaySeconds, ttlSeconds })) {
    // SQLite would store it as NULL.
    if (Number.isNaN(value)) throw new RangeError(`${name} must be a finite number`);
  }
  for (const [name, value] of Object.entries({ key, uniqueKey, group })) {
    // SQLite would store the number 7 as "7.0".
    if (typeof (value ?? "") !== "string") throw new TypeError(`${name} must be a string`);
  }
  const all = typeof uniqueKey === "string" ? { ...attributes, "highwater.unique_key": uniqueKey } : attributes;
  const encoded = all && JSON.stringify(all);
  return [queue, body, key, group, priority, encoded, delaySeconds, ttlSeconds].map((value) => value ?? null);
}
