// The user who is signed in, with a client that has their token. Each tab has its own, so one browser can be several users.

import { connect } from "berth-client";
import { createContext, use } from "react";
import type { Kinds } from "./kinds";

const GATEWAY: string = import.meta.env.VITE_BERTH_URL ?? "http://127.0.0.1:8080";

export type Session = ReturnType<typeof sessionOf>;
export const SessionContext = createContext<Session | null>(null);
export const useSession = () => use(SessionContext)!;

export function sessionOf(name: string) {
  let user: string | undefined = name;
  const berth = connect<Kinds>({
    url: GATEWAY,
    token: () => tokenOf(name),
    tokenReuseMs: Infinity,
    user: () => user,
    outbox: "tracker",
  });

  /** A client that is closed without a user deletes its waiting commands. */
  function signOut() {
    user = undefined;
    berth.close();
  }
  return { berth, name, principal: `jwt:${name}`, email: `${name}@example.com`, signOut };
}

/** A real page would use OpenID Connect. */
async function tokenOf(name: string): Promise<string> {
  const response = await fetch(`/id/sign-in/${name}`, { method: "POST" });
  if (!response.ok) throw new Error(`the identity provider answers with ${response.status}`);
  return (await response.json()).access_token;
}
