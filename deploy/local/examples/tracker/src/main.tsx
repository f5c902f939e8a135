// Signs the user in, and chooses the view by the address: #acme is an organization, and #acme/17 one of its issues.

import { StrictMode, useState, useSyncExternalStore } from "react";
import { createRoot } from "react-dom/client";
import { Home } from "./home";
import { Org } from "./org";
import { SessionContext, sessionOf, type Session } from "./session";
import { Unsaved } from "./unsaved";

function onNavigation(listener: () => void) {
  addEventListener("hashchange", listener);
  return () => removeEventListener("hashchange", listener);
}

function App({ first }: { first: Session | null }) {
  const [session, setSession] = useState(first);
  const place = useSyncExternalStore(onNavigation, () => location.hash.slice(1));
  const [org, issue] = place.split("/");
  function signIn(form: FormData) {
    const name = String(form.get("name")).toLowerCase();
    sessionStorage.setItem("user", name);
    setSession(sessionOf(name));
  }
  function signOut() {
    if (session?.berth.unsent && !confirm("Some changes are not saved yet. Sign out and lose them?")) return;
    sessionStorage.removeItem("user");
    session?.signOut();
    setSession(null);
  }
  if (!session) {
    return (
      <main className="narrow">
        <h1>Sign in</h1>
        <p className="muted">In this example, any name will do, and there is no password.</p>
        <form action={signIn}>
          <input name="name" aria-label="Your name" placeholder="Your name" required pattern="[A-Za-z0-9]{1,32}" />
          <button className="primary">Sign in</button>
        </form>
      </main>
    );
  }
  return (
    <SessionContext value={session}>
      <header>
        <a href="#">Tracker</a>
        <span>{session.email}</span>
        <button onClick={signOut}>Sign out</button>
      </header>
      <Unsaved />
      {org ? <Org key={org} id={org} issue={issue ? `${org}/${issue}` : undefined} /> : <Home />}
    </SessionContext>
  );
}

const remembered = sessionStorage.getItem("user");
createRoot(document.getElementById("root")!).render(
  <StrictMode>
    <App first={remembered ? sessionOf(remembered) : null} />
  </StrictMode>,
);
