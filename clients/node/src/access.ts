// Keeps other code out of the transaction of an inbox's handler, which stays open while the handler awaits.

import { AsyncLocalStorage } from "node:async_hooks";
import { HighwaterError, type Connection } from "./driver.js";

/** A handler's exclusive use of a connection. */
export class Reservation {
  revoked = false;

  constructor(readonly db: Connection) {
    reservations.set(db, this);
  }

  /** Runs `body`, and whatever it starts, as the holder. */
  run<T>(body: () => T): T {
    return current.run(this, body);
  }

  /** With `revoke`, the holder's later calls fail, because they would run outside its transaction. */
  end(revoke: boolean): void {
    this.revoked = revoke;
    reservations.delete(this.db);
  }
}

const reservations = new WeakMap<Connection, Reservation>();
const current = new AsyncLocalStorage<Reservation>();

export function isReserved(db: Connection): boolean {
  return reservations.has(db);
}

/** Undefined with node:sqlite before Node.js 22.16. */
export function inTransaction(db: Connection): boolean | undefined {
  const { inTransaction, isTransaction } = db as { inTransaction?: boolean; isTransaction?: boolean };
  return inTransaction ?? isTransaction;
}

export function checkAccess(db: Connection): void {
  const caller = current.getStore();
  if (caller?.db === db && caller.revoked) {
    throw new HighwaterError("rolled_back: this handler failed or was cancelled, and its transaction is over");
  }
  const holder = reservations.get(db);
  if (!holder) return;
  if (holder !== caller) {
    throw new HighwaterError("busy: an async inbox handler has a transaction on this connection; give the worker its own");
  }
  if (inTransaction(db) === false) throw new HighwaterError("rolled_back: the inbox's transaction ended while the handler ran");
}
