// The user who is signed in, with a client that has their token. Each tab has its own, so one browser can be several users.

import { connect, type Berth } from "berth-client";
import { createContext, use } from "react";
import type { Kinds } from "./kinds";
import { tokenOf } from "./provider";

const GATEWAY: string = import.meta.env.VITE_BERTH_URL ?? "http://127.0.0.1:8080";

export interface Session {
  berth: Berth<Kinds>;
  user: string;
  /** The user as kinds name them. */
  principal: string;
  /** This only chooses the views. The kinds' rules decide what a user may do. */
  isStaff: boolean;
}

export const SessionContext = createContext<Session | null>(null);
export const useSession = () => use(SessionContext)!;

export function sessionOf(user: string): Session {
  const berth = connect<Kinds>({ url: GATEWAY, token: () => tokenOf(user) });
  return { berth, user, principal: `jwt:${user}`, isStaff: user === "staff" };
}
