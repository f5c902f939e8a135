// Shows the list of entities as an end user gets it. The URL has the user's name in `as`, and the claims in `claims`.

import { RefusedError } from "./client/index.js";
import { isObject } from "./diff.js";
import { h, submitting } from "./dom.js";
import { empty, explain, verbatim } from "./notices.js";
import { current, linkHere } from "./routes.js";

/** The parameters that links keep. Both are null while the operator is themselves. */
export function viewer() {
  const { params } = current();
  return { as: params.get("as") || null, claims: params.get("as") ? params.get("claims") : null };
}

/**
 * The header that names the user to the gateway, if there is one.
 * @returns {Record<string, string>}
 */
export function viewerHeader() {
  const { as: name, claims } = viewer();
  if (!name) return {};
  let parsed;
  try {
    parsed = JSON.parse(claims ?? "{}");
  } catch {
    // The next line refuses it.
  }
  if (!isObject(parsed)) throw new Error('The claims must be a JSON object, such as {"email": "ann@example.com"}.');
  return { "berth-view-as": encodeURIComponent(JSON.stringify({ name, claims: parsed })) };
}

export function viewerForm() {
  const { as: name, claims } = viewer();
  const onsubmit = submitting((values) => {
    const [user, given] = [String(values.get("as")).trim(), String(values.get("claims")).trim()];
    location.hash = linkHere({ as: user, claims: user && given, cursor: null });
  });
  /** @type {(name: string, value: string | null, label: string, example: string) => import("./dom.js").Spec} */
  const input = (field, value, label, example) =>
    h("input.grow", {
      name: field,
      value: value ?? "",
      "aria-label": label,
      placeholder: `${label}, such as ${example}`,
      spellcheck: "false",
    });
  const form = h(
    "form.row",
    { onsubmit, "aria-label": "View as an end user" },
    input("as", name, "End user", "jwt:alice"),
    input("claims", claims, "Claims", '{"plan": "gold"}'),
    h("button", null, "View as"),
  );
  const notice = h(
    "p.row.notice.warn",
    { role: "status" },
    h("span", null, "You see what the rules show to ", h("strong", null, verbatim(name ?? "")), "."),
    h("a", { href: linkHere({ as: null, claims: null, cursor: null }) }, "Back to your own view"),
  );
  return [form, name && notice];
}

/**
 * Explains that the rules refuse the user's search, which is a result and no failure. Returns false for any other error.
 * @param {unknown} error
 * @param {import("./api.js").Access} access
 */
export function viewerRefusal(error, access) {
  const isRefused = viewer().as && access.mayViewAs && error instanceof RefusedError && error.status === 403;
  return isRefused ? empty("This user may not make this search", explain(error)) : false;
}
