import { useState } from "react";
import { Brand } from "../parts/brand";
import { Heading } from "../parts/heading";
import { Alert } from "../parts/notices";
import { Picture } from "../parts/picture";
import { tokenOf } from "../provider";

const SHOWN = [
  { name: "Sencha", tags: ["green"] },
  { name: "Assam", tags: ["black"] },
  { name: "Teapot", tags: ["teaware"] },
  { name: "Dong Ding", tags: ["oolong"] },
];

export function SignIn({ onSignIn }: { onSignIn: (user: string) => void }) {
  const [name, setName] = useState("");
  const [hasFailed, setHasFailed] = useState(false);
  const signIn = (user: string) =>
    tokenOf(user).then(
      () => onSignIn(user),
      () => setHasFailed(true),
    );
  return (
    <main className="welcome">
      <form className="stack" action={() => signIn(name.toLowerCase())}>
        <Brand />
        <Heading title="Sign in">Good tea, fresh off the boat.</Heading>
        <p className="muted">Sign in to look around. In this example, any name will do, and there is no password.</p>
        <label>
          Your name
          <input
            value={name}
            onChange={(event) => setName(event.target.value)}
            required
            maxLength={32}
            pattern="[A-Za-z0-9]+"
            title="Letters from A to Z and digits, without spaces"
            autoComplete="username"
          />
        </label>
        {hasFailed && <Alert>Signing in has failed. Check that the shop is running.</Alert>}
        <button className="primary">Sign in</button>
        <button type="button" className="link" onClick={() => signIn("staff")}>
          Sign in as staff
        </button>
      </form>
      <div className="mosaic">
        {SHOWN.map((product) => (
          <Picture key={product.name} id={product.name.toLowerCase()} product={product} />
        ))}
      </div>
    </main>
  );
}
