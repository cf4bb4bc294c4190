// Chooses this platform's extension among those in the package.

import { existsSync, readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

const MAPPED_FILES = "/proc/self/maps";

/** A machine can have both C libraries, so this looks at the one that Node.js has loaded. */
function usesMusl(): boolean {
  return existsSync(MAPPED_FILES) && /\/ld-musl-|-linux-musl\/libc\.so/.test(readFileSync(MAPPED_FILES, "latin1"));
}

export function libraryPath(): string {
  const platform = `${process.platform}-${process.arch}${usesMusl() ? "-musl" : ""}`;
  const suffix = process.platform === "darwin" ? "dylib" : "so";
  return fileURLToPath(new URL(`../native/${platform}/libhighwater_sqlite.${suffix}`, import.meta.url));
}
