import { type VNode, render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { type ApiError, api, session, useApi } from "./api";
import { Banner } from "./banner";
import { AccountPage, AccountsPage } from "./pages/accounts";
import { BackupPage } from "./pages/backup";
import { DatabasePage } from "./pages/database";
import { DatabasesPage } from "./pages/databases";
import { DeadLetterPage, DeadLettersPage } from "./pages/dead-letters";
import { KeysPage } from "./pages/keys";
import { OverviewPage } from "./pages/overview";
import { PdsPage } from "./pages/pds";
import { PdsAccountPage } from "./pages/pds-account";
import { PlanPage, PlansPage } from "./pages/plans";
import { QueuePage } from "./pages/queue";
import { QueuesPage } from "./pages/queues";
import { SpoolsPage } from "./pages/spools";
import { StreamPage } from "./pages/stream";
import { StreamsPage } from "./pages/streams";
import { Card, Form } from "./ui";
import "./style.css";

interface Section {
  title: string;
  needsAdmin: boolean;
  List: () => VNode;
  /** The page of one of the things listed. */
  Item?: (props: { name: string; admin: boolean }) => VNode;
}

const SECTIONS: Section[] = [
  { title: "Overview", needsAdmin: true, List: OverviewPage },
  { title: "Databases", needsAdmin: false, List: DatabasesPage, Item: DatabasePage },
  { title: "Queues", needsAdmin: false, List: QueuesPage, Item: QueuePage },
  { title: "Dead letters", needsAdmin: false, List: DeadLettersPage, Item: DeadLetterPage },
  { title: "Spools", needsAdmin: false, List: SpoolsPage },
  { title: "Streams", needsAdmin: true, List: StreamsPage, Item: StreamPage },
  { title: "PDS", needsAdmin: true, List: PdsPage, Item: PdsAccountPage },
  { title: "Accounts", needsAdmin: true, List: AccountsPage, Item: AccountPage },
  { title: "Plans", needsAdmin: true, List: PlansPage, Item: PlanPage },
  { title: "Keys", needsAdmin: true, List: KeysPage },
  { title: "Backup", needsAdmin: true, List: BackupPage },
];

const slug = (title: string): string => title.toLowerCase().replace(" ", "-");

/** An address that someone typed may not be encoded. */
function decode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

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
  // A later outage says nothing about the key.
  const isLimited = useRef(false);
  isLimited.current ||= error?.status === 403;
  if (!data && !error) return null;
  const admin = !isLimited.current;
  const sections = SECTIONS.filter((section) => admin || !section.needsAdmin);
  const [name, ...rest] = route.slice(1).split("/");
  const item = decode(rest.join("/"));
  const { title: current, List, Item } = sections.find(({ title }) => slug(title) === name) ?? sections[0];
  return (
    <>
      <header>
        <h1>Highwater</h1>
        <nav>{sections.map(({ title }) => <a href={`#${slug(title)}`} aria-current={title === current ? "page" : undefined}>{title}</a>)}</nav>
        {Boolean(data?.accounts.length) && (
          <select aria-label="Account" value={session.get("account")} onChange={(event) => restart("account", event.currentTarget.value)}>
            <option value="">no account</option>
            {data?.accounts.map((account) => <option>{account.name}</option>)}
          </select>
        )}
        {session.get("key") && <button onClick={() => restart("key", "")}>Sign out</button>}
      </header>
      <main tabIndex={-1}>
        <Banner admin={admin} showsDeadLetters={!item && ["Overview", "Queues", "Dead letters"].includes(current)} />
        {Item && item ? <Item key={item} name={item} admin={admin} /> : <List />}
      </main>
    </>
  );
}

function App(): VNode {
  const [route, setRoute] = useState(location.hash);
  const [locked, setLocked] = useState(false);
  useEffect(() => {
    addEventListener("hashchange", () => {
      setRoute(location.hash);
      // The next Tab then reaches the new page, not the rest of the navigation.
      document.querySelector("main")?.focus({ preventScroll: true });
      scrollTo(0, 0);
    });
    addEventListener("unauthorized", () => setLocked(true));
  }, []);
  return locked ? <SignIn /> : <Console route={route} />;
}

render(<App />, document.body);
