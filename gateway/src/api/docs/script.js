// Starts Swagger UI. The description depends on the caller, so the page asks for the credential itself, and keeps it only in memory.

const credential = /** @type {HTMLInputElement} */ (document.getElementById("credential"));
const state = /** @type {HTMLElement} */ (document.getElementById("state"));
const METHODS = ["get", "post", "patch", "delete"];

/** @returns {Record<string, string>} */
function authorization() {
  const token = credential.value.trim().replace(/^Bearer +/i, "");
  return token ? { Authorization: `Bearer ${token}` } : {};
}

/**
 * Replaces the renderer of Markdown, so that a description in a schema cannot add links, images or other markup.
 * @param {{ React: { createElement: (tag: string, attributes: object | null, ...children: unknown[]) => unknown } }} system
 */
function plainText({ React: { createElement } }) {
  /** @param {string} text */
  const paragraph = (text) => {
    const parts = text.split(/`([^`]+)`/).map((part, place) => (place % 2 ? createElement("code", null, part) : part));
    return createElement("p", null, ...parts);
  };
  /** @param {{ source: unknown }} properties */
  const Text = ({ source }) =>
    typeof source === "string" && createElement("div", { className: "renderedMarkdown" }, ...source.split("\n\n").map(paragraph));
  return { wrapComponents: { Markdown: () => Text } };
}

/**
 * The viewer parses the whole description whenever an operation is opened, which takes seconds. This gives it only that operation,
 * and the components that it refers to.
 * @param {{ fn: { resolveSubtree: (description: any, place: string[], options: unknown) => unknown } }} system
 */
function quickResolver({ fn: { resolveSubtree } }) {
  /** @type {typeof resolveSubtree} */
  const resolve = (description, place, options) => {
    const [section, path, method] = place;
    if (section !== "paths" || !method) return resolveSubtree(description, place, options);
    const operation = description.paths[path][method];
    /** @type {Record<string, Record<string, unknown>>} */
    const components = {};
    const reached = new Set([operation]);
    for (const value of reached) {
      if (typeof value !== "object" || value === null) continue;
      for (const inner of Object.values(value)) reached.add(inner);
      const [, , sort, name] = typeof value.$ref === "string" ? value.$ref.split("/") : [];
      const target = description.components[sort]?.[name];
      if (target === undefined) continue;
      components[sort] = { ...components[sort], [name]: target };
      reached.add(target);
    }
    return resolveSubtree({ ...description, paths: { [path]: { [method]: operation } }, components }, place, options);
  };
  return { fn: { resolveSubtree: resolve } };
}

/**
 * Commands come first, beginning with one that creates the entity.
 * @param {{ getIn: (path: string[]) => any }} entry
 * @returns {number}
 */
function rank(entry) {
  return entry.getIn(["operation", "x-berth-order"]) ?? 1e6 + METHODS.indexOf(entry.getIn(["method"]));
}

/**
 * Adapts the description to this page.
 * @param {any} description
 */
function adapt(description) {
  // A proxy may serve the gateway below a path.
  description.servers = [{ url: new URL(".", location.href).href.slice(0, -1) }];
  // The viewer warns of any dialect but its default, which only adds keywords to ours.
  delete description.jsonSchemaDialect;
  delete description.security;
  delete description.components.securitySchemes;
  // The document keeps its order of parameters for generated clients. People need the required ones first.
  /** @type {(parameter: { $ref?: string }) => number} */
  const isRequired = (parameter) =>
    Number((description.components.parameters[parameter.$ref?.split("/").pop() ?? ""] ?? parameter).required);
  for (const operation of Object.values(description.paths).flatMap(Object.values)) {
    /** @type {object[]} */ (operation.parameters)?.sort((one, other) => isRequired(other) - isRequired(one));
  }
  return description;
}

async function load() {
  state.textContent = "Loading the description …";
  const place = document.createElement("div");
  document.getElementById("viewer")?.replaceChildren(place);
  try {
    const response = await fetch("openapi.json", { headers: authorization() });
    if (response.status === 401 && !credential.value) throw new Error("this gateway requires an API key or a token");
    const answer = await response.json().catch(() => undefined);
    if (!response.ok || !answer) throw new Error(answer?.detail ?? `the status is ${response.status}`);
    Reflect.get(window, "SwaggerUIBundle")({
      domNode: place,
      spec: adapt(answer),
      plugins: [plainText, quickResolver],
      validatorUrl: null,
      filter: true,
      // Each operation has a dozen sample responses, and colouring them makes the page slow.
      syntaxHighlight: false,
      tryItOutEnabled: true,
      defaultModelsExpandDepth: -1,
      operationsSorter: (/** @type {any} */ one, /** @type {any} */ other) => rank(one) - rank(other),
      /** @param {{ headers: Record<string, string> }} request */
      requestInterceptor(request) {
        Object.assign(request.headers, authorization());
        return request;
      },
    });
    state.textContent = "";
  } catch (error) {
    state.textContent = `Cannot load the description: ${/** @type {Error} */ (error).message}`;
  }
}

document.getElementById("settings")?.addEventListener("submit", (event) => {
  event.preventDefault();
  void load();
});
void load();
