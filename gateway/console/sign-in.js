// The dialog that asks for credentials. It keeps them only if the gateway knows them, and then tells the page to start over.

import { currentCredentials, fetchAccess, useCredentials } from "./api.js";
import { dialog, h, submitting } from "./dom.js";

/** @import { Credentials } from "./api.js" */

/** The window gets this event when the credentials have changed. */
export const CREDENTIALS_CHANGED = "berth-credentials";

export async function signIn() {
  const outcome = await dialog("Credentials", (draw, close) => {
    const submit = submitting(async (values) => {
      const entered = { admin: String(values.get("admin")).trim(), api: String(values.get("api")).trim() };
      const fault = await check(entered).catch(
        (/** @type {Error} */ error) => `They cannot be checked: ${error.message}.`,
      );
      if (fault) return draw(form(submit, close, fault));
      useCredentials(entered);
      close("changed");
    });
    draw(form(submit, close, null));
  });
  if (outcome) dispatchEvent(new Event(CREDENTIALS_CHANGED));
}

export function signOut() {
  useCredentials({ admin: "", api: "" });
  dispatchEvent(new Event(CREDENTIALS_CHANGED));
}

/**
 * Says what is wrong with the credentials, if anything.
 * @param {Credentials} entered
 */
async function check(entered) {
  if (!entered.admin && !entered.api) return "Enter an API key or a token.";
  if (/[^!-~]/.test(entered.admin + entered.api))
    return "A credential has only visible ASCII characters. Leave out “Bearer”.";
  const access = await fetchAccess(entered);
  if (entered.admin && access.cluster.needs === "admin-credential")
    return `The admin port refuses this credential: ${access.cluster.detail}`;
  if (entered.api && access.entities.needs === "api-credential")
    return `The API refuses this credential: ${access.entities.detail}`;
  return null;
}

/**
 * @param {(event: SubmitEvent) => void} onsubmit
 * @param {(value: string) => void} close
 * @param {string | null} fault
 */
function form(onsubmit, close, fault) {
  const known = currentCredentials();
  /** @type {(name: "admin" | "api", label: string, hint: string) => import("./dom.js").Spec} */
  const field = (name, label, hint) => {
    const props = { id: `credential-${name}`, name, type: "password", autocomplete: "off", value: known[name] };
    return h(
      "div.field",
      null,
      h("label", { for: props.id }, label),
      h("input", { ...props, autofocus: name === "api" && known.admin !== "", "aria-describedby": `${props.id}-hint` }),
      h("p.hint", { id: `${props.id}-hint` }, hint),
    );
  };
  return h(
    "form.stack",
    { onsubmit },
    h("p.muted", null, "They stay in this tab's memory, and are forgotten when you reload it."),
    field(
      "admin",
      "Admin credential",
      "A key or token of [admin_auth]. The role read shows the cluster; admin shows everything.",
    ),
    field(
      "api",
      "API credential",
      "A key or token of [auth], if the public port asks for one. Its roles apply to entities.",
    ),
    fault && h("p.error", { role: "alert" }, fault),
    h(
      "div.actions",
      null,
      h("button", { type: "button", onclick: () => close("") }, "Cancel"),
      h("button.primary", null, "Sign in"),
    ),
  );
}
