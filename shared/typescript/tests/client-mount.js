// Mounts hooks with the real React, in a document of happy-dom.

import assert from "node:assert/strict";
import { Window } from "happy-dom";
import { StrictMode, createElement, useLayoutEffect } from "react";
import { until } from "../../../loadtests/scenarios/javascript/harness.js";

const window = new Window();
Object.assign(globalThis, { window, document: window.document });
const { createRoot } = await import("react-dom/client");

/** Mounts a component that calls `hook`. `all` has its result of every render that was committed. */
export function mount(context, hook) {
  const [all, root] = [[], createRoot(document.createElement("div"))];
  function Component() {
    const result = hook();
    useLayoutEffect(() => void all.push(result));
  }
  root.render(createElement(StrictMode, null, createElement(Component)));
  const unmount = () => root.unmount();
  context.after(unmount);
  const shows = (what, holds) => until(what, () => all.at(-1).error ?? holds(all.at(-1))).then(() => assert.ifError(all.at(-1).error));
  return { all, now: () => all.at(-1), shows, unmount };
}
