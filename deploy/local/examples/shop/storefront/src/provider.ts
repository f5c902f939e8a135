// Calls the shop's stand-ins for an identity provider and a mailbox. A real page would use OpenID Connect, and read no mail.

import { useEffect, useState } from "react";

const MAIL_PAUSE_MS = 1500;

export async function tokenOf(user: string): Promise<string> {
  const response = await fetch(`/id/sign-in/${encodeURIComponent(user)}`, { method: "POST" });
  if (!response.ok) throw new Error(`the identity provider answers with ${response.status}`);
  return (await response.json()).access_token;
}

/** The texts of an address's mail, oldest first. */
export function useMailbox(address: string): string[] {
  const [mailbox, setMailbox] = useState({ address, texts: [] as string[] });
  useEffect(() => {
    const stop = new AbortController();
    let timer: number;
    async function read() {
      try {
        // The provider compares the path without decoding it.
        const response = await fetch(`/mail/messages/${address}`, { signal: stop.signal });
        const messages: { text: string }[] = await response.json();
        setMailbox({ address, texts: messages.map(({ text }) => text) });
      } catch {
        // The next round tries again.
      }
      if (!stop.signal.aborted) timer = setTimeout(read, MAIL_PAUSE_MS);
    }
    void read();
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [address]);
  return mailbox.address === address ? mailbox.texts : [];
}
