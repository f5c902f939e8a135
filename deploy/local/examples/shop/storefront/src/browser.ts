// What the page needs to know of the browser: its address, and whether it has a network.

import { useSyncExternalStore } from "react";

function subscribe(changed: () => void) {
  const types = ["hashchange", "online", "offline"];
  types.forEach((type) => addEventListener(type, changed));
  return () => types.forEach((type) => removeEventListener(type, changed));
}

/** The parts of an address such as `#/orders/17`. An id that the shop cannot have is left out. */
export function useRoute() {
  const [, view = "", id = ""] = useSyncExternalStore(subscribe, () => location.hash).split("/");
  return { view, id: /^[a-z0-9-]{1,64}$/i.test(id) ? id : undefined };
}

export const useIsOnline = () => useSyncExternalStore(subscribe, () => navigator.onLine);

export function go(path: string) {
  location.hash = `#/${path}`;
}
