import { useEffect, useState } from "preact/hooks";

export class ApiError extends Error {
  constructor(readonly status: number, message: string, readonly headers?: Headers) {
    super(message);
  }
}

/** The key and the chosen account last as long as the browser tab. */
export const session = {
  get: (name: "key" | "account"): string => sessionStorage.getItem(name) ?? "",
  set: (name: "key" | "account", value: string): void => sessionStorage.setItem(name, value),
};

let keyArrival: Promise<unknown> = Promise.resolve();

/** Signs in with a key that is being created. Reads that the server refuses meanwhile wait for it. */
export async function adoptKey(creation: Promise<string>): Promise<void> {
  const adopted = creation.then((key) => session.set("key", key));
  keyArrival = adopted.catch(() => null);
  await adopted;
}

export const DATABASE_TYPE = "application/vnd.ursula.sqlite-vfs.v2";

/** A node that is paused or cut off accepts a connection and never responds. */
export const READ_TIMEOUT_MS = 10_000;
const RETRY_MS = 2000;

export const streamUrl = (path: string): string => `/v1/stream/${path.split("/").map(encodeURIComponent).join("/")}`;

/** Rejects with an `ApiError` unless the status is a success. A body that is not text is sent as JSON. */
export async function request(method: string, path: string, body?: object | string, signal?: AbortSignal, extraHeaders: Record<string, string> = {}): Promise<Response> {
  const url = new URL(path, location.origin);
  if (session.get("account") && !url.searchParams.has("account") && /^\/v1\/(queues|spools|limits|tasks)/.test(path)) url.searchParams.set("account", session.get("account"));
  const headers: Record<string, string> = { ...(body ? { "Content-Type": "application/json" } : {}), ...extraHeaders };
  const key = session.get("key");
  if (key) headers.Authorization = `Bearer ${key}`;
  const response = await fetch(url, { method, headers, body: typeof body === "string" ? body : JSON.stringify(body), signal, cache: "no-store" }).catch(() => {
    throw new ApiError(0, `Cannot reach this node.${["GET", "HEAD"].includes(method) ? "" : " The request may or may not have taken effect."}`);
  });
  if (response.ok) return response;
  const json = await response.json().catch(() => ({}));
  if (response.status === 401 && ["GET", "HEAD"].includes(method)) {
    await keyArrival;
    if (session.get("key") !== key) return request(method, path, body, signal, extraHeaders);
  }
  if (response.status === 401) dispatchEvent(new Event("unauthorized"));
  throw new ApiError(response.status, json.detail ?? json.error?.message ?? json.message ?? `HTTP ${response.status}`, response.headers);
}

export async function api<T = unknown>(method: string, path: string, body?: object): Promise<T> {
  const response = await request(method, path, body, method === "GET" ? AbortSignal.timeout(READ_TIMEOUT_MS) : undefined);
  if (!response.headers.get("Content-Type")?.includes("json")) return {} as T;
  return response.json().catch(() => Promise.reject(new ApiError(0, "The response was cut off.")));
}

export interface Loaded<T> {
  data?: T;
  error?: ApiError;
}

/** Loads a resource, and again after every change and every `everyMs`. The last data stays while requests fail. */
export function useApi<T>(path: string, everyMs = 0): Loaded<T> {
  return useLoaded(path, () => api<T>("GET", path), everyMs);
}

/** As `useApi`, for data that takes several requests. It is discarded when `identity` changes. */
export function useLoaded<T>(identity: string, fetchData: () => Promise<T>, everyMs = 0): Loaded<T> {
  const [state, setState] = useState<Loaded<T>>({});
  useEffect(() => {
    let [latest, timer] = [0, 0];
    const load = async (): Promise<void> => {
      clearTimeout(timer);
      const own = ++latest;
      const next: Loaded<T> = await fetchData().then((data) => ({ data }), (error: ApiError) => ({ error }));
      if (own !== latest) return;
      setState((old) => ({ data: old.data, ...next }));
      const isOutage = next.error?.status === 0 || next.error?.status === 503;
      if (isOutage || (everyMs && next.error?.status !== 403)) timer = window.setTimeout(load, everyMs || RETRY_MS);
    };
    setState({});
    void load();
    addEventListener("changed", load);
    return () => {
      latest++;
      clearTimeout(timer);
      removeEventListener("changed", load);
    };
  }, [identity, everyMs]);
  return state;
}
