// Signs the user in and out, and puts the view of the address into the page's frame.

import { useState } from "react";
import { go, useIsOnline, useRoute } from "./browser";
import { capital } from "./format";
import { Brand } from "./parts/brand";
import { Failure } from "./parts/notices";
import { SessionContext, sessionOf, useSession } from "./session";
import { ShopContext, useShop, useShopData } from "./shop";
import { Cart } from "./views/cart";
import { Catalogue } from "./views/catalogue";
import { Checkout } from "./views/checkout";
import { Order } from "./views/order";
import { Orders } from "./views/orders";
import { SignIn } from "./views/sign-in";
import { Stock } from "./views/stock";
import { Support } from "./views/support";

export function App() {
  const [session, setSession] = useState(() => {
    const user = sessionStorage.getItem("user");
    return user === null ? null : sessionOf(user);
  });
  function signIn(user: string) {
    sessionStorage.setItem("user", user);
    setSession(sessionOf(user));
  }
  function signOut() {
    sessionStorage.removeItem("user");
    session?.berth.close();
    setSession(null);
    go("");
  }
  if (!session) return <SignIn onSignIn={signIn} />;
  return (
    <SessionContext value={session}>
      <Frame onSignOut={signOut} />
    </SessionContext>
  );
}

function Frame({ onSignOut }: { onSignOut: () => void }) {
  const shop = useShopData();
  const isOnline = useIsOnline();
  const isLive = isOnline && !shop.catalogue.outage && !shop.cart.outage;
  return (
    <ShopContext value={shop}>
      <header className="top">
        <Bar onSignOut={onSignOut} />
        <div role="status" className="outage">
          {!isLive && (
            <p>{isOnline ? "Reconnecting to the shop…" : "You are offline."} This page may be out of date.</p>
          )}
        </div>
      </header>
      <main>
        <View />
        <div className="toast">
          <Failure command={shop.set} what="Your cart" onDismiss={shop.set.reset} />
        </div>
      </main>
      <footer>An example shop that runs on Berth. Nothing here is for sale.</footer>
    </ShopContext>
  );
}

function Bar({ onSignOut }: { onSignOut: () => void }) {
  const { user, isStaff } = useSession();
  const { pieces } = useShop();
  const { view } = useRoute();
  const current = view === "checkout" ? "cart" : view;
  return (
    <div className="bar">
      <a href="#/">
        <Brand />
      </a>
      <nav aria-label="Main">
        {["", "orders", "support", isStaff ? "stock" : "cart"].map((name) => (
          <a key={name} href={`#/${name}`} aria-current={name === current ? "page" : undefined}>
            {capital(name || "shop")} {name === "cart" && pieces > 0 && <span className="count">{pieces}</span>}
          </a>
        ))}
      </nav>
      <div className="account">
        <span className="user">{capital(user)}</span>
        <button className="link" onClick={onSignOut}>
          Sign out
        </button>
      </div>
    </div>
  );
}

function View() {
  const { isStaff } = useSession();
  const { view, id } = useRoute();
  if (view === "orders") return id ? <Order key={id} id={id} /> : <Orders />;
  if (view === "support") return <Support id={id} />;
  if (view === "stock" && isStaff) return <Stock />;
  if (view === "cart" && !isStaff) return <Cart />;
  if (view === "checkout" && !isStaff) return <Checkout />;
  return <Catalogue />;
}
