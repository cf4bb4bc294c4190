import { type VNode, render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { type ApiError, api, session, useApi } from "./api";
import { ClusterPage } from "./pages/cluster";
import { KeysPage } from "./pages/keys";
import { PdsPage, StreamsPage } from "./pages/lists";
import { QueuePage } from "./pages/queue";
import { QueuesPage } from "./pages/queues";
import { SpoolsPage } from "./pages/spools";
import { Card, Form } from "./ui";
import "./style.css";

/** Each page's title, and whether it needs the admin scope. */
const PAGES: [string, () => VNode, boolean][] = [
  ["Cluster", ClusterPage, true],
  ["Spools", SpoolsPage, false],
  ["Queues", QueuesPage, false],
  ["Streams", StreamsPage, true],
  ["PDS", PdsPage, true],
  ["Keys", KeysPage, true],
];

function restart(name: "key" | "account", value: string): void {
  session.set("account", "");
  session.set(name, value);
  location.reload();
}

function SignIn(): VNode {
  const signIn = async (field: (name: string) => string): Promise<void> => {
    const key = /hw_[\w-]+/.exec(field("key"))?.[0];
    if (!key) throw new Error("A key looks like hw_<id>_<secret>. Create one with `highwater key create`.");
    session.set("key", key);
    await api("GET", "/v1/limits").catch((error: ApiError) => (error.status === 403 ? null : Promise.reject(error)));
    restart("key", key);
  };
  return (
    <main class="narrow">
      <Card title="Sign in to Highwater">
        <Form submit="Sign in" action={signIn}><label class="wide">API key <input name="key" type="password" autocomplete="off" required /></label></Form>
        <p class="muted">The key is kept until this tab closes.</p>
      </Card>
    </main>
  );
}

function Console({ route }: { route: string }): VNode | null {
  const { data, error } = useApi<{ accounts: { name: string }[] }>("/v1/accounts");
  if (!data && !error) return null;
  const pages = PAGES.filter(([, , admin]) => !admin || error?.status !== 403);
  const [name, queue] = route.slice(1).split("/");
  const [current, Page] = pages.find(([title]) => title.toLowerCase() === name) ?? pages[0];
  return (
    <>
      <header>
        <h1>Highwater</h1>
        <nav>{pages.map(([title]) => <a href={`#${title.toLowerCase()}`} aria-current={title === current ? "page" : undefined}>{title}</a>)}</nav>
        {Boolean(data?.accounts.length) && (
          <select aria-label="Account" value={session.get("account")} onChange={(event) => restart("account", event.currentTarget.value)}>
            <option value="">no account</option>
            {data?.accounts.map((account) => <option>{account.name}</option>)}
          </select>
        )}
        {session.get("key") && <button onClick={() => restart("key", "")}>Sign out</button>}
      </header>
      <main>{queue ? <QueuePage key={queue} name={queue} /> : <Page />}</main>
    </>
  );
}

function App(): VNode {
  const [route, setRoute] = useState(location.hash);
  const [locked, setLocked] = useState(false);
  useEffect(() => {
    addEventListener("hashchange", () => setRoute(location.hash));
    addEventListener("unauthorized", () => setLocked(true));
  }, []);
  return locked ? <SignIn /> : <Console route={route} />;
}

render(<App />, document.body);
