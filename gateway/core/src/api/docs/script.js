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
 * The viewer would round large numbers when it indents a response. So it gets one that is indented already, as plain text.
 * @param {{ React: { createElement: (component: unknown, attributes: object) => unknown } }} system
 */
function exactNumbers({ React: { createElement } }) {
  /** @type {(original: unknown) => (properties: { content: unknown, contentType?: string }) => unknown} */
  const responseBody = (original) => (properties) => {
    const { content, contentType = "" } = properties;
    const isJson = typeof content === "string" && /json/i.test(contentType);
    return createElement(original, isJson ? { ...properties, content: indented(content), contentType: "text/plain" } : properties);
  };
  return { wrapComponents: { responseBody } };
}

/** @param {string} text */
function indented(text) {
  /** @type {(name: string, value: unknown, context?: any) => unknown} */
  const keepDigits = (_, value, context) => (typeof value === "number" ? Reflect.get(JSON, "rawJSON")(context.source) : value);
  try {
    return JSON.stringify(JSON.parse(text, keepDigits), null, 2);
  } catch {
    // It has several lines of JSON, or the browser cannot keep the digits.
    return text;
  }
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

// ---- Examples. The viewer's own ignore many keywords, such as `uniqueItems`, `multipleOf` and `propertyNames`.

/**
 * @typedef {object} Sampling
 * @property {any} description
 * @property {(pattern: string) => string} matching returns a random text for a pattern.
 * @property {number} variant tells the items of a set, and the keys of a map, apart.
 * @property {number} depth
 * @property {string} [name] is that of the field. As its text, it keeps fields apart that must differ.
 */

// From this depth on, optional parts are left out, so that recursive types end.
const DEPTH_USUAL = 6;
const DEPTH_MAX = 32;
// Limits on the attempts at one value, and on the items of an array or a map.
const ATTEMPTS_MAX = 200;
const ITEMS_MAX = 1000;

/** @type {Record<string, (variant: number) => string>} */
const FORMATS = {
  "date-time": (variant) => new Date(Date.now() + (variant + 1) * 86_400_000).toISOString(),
  date: (variant) => FORMATS["date-time"](variant).slice(0, 10),
  time: (variant) => new Date(43_200_000 + variant * 1000).toISOString().slice(11),
  duration: (variant) => `PT${variant + 1}H`,
  email: (variant) => `user${variant || ""}@example.com`,
  hostname: (variant) => `host${variant || ""}.example.com`,
  ipv4: (variant) => `192.0.2.${(variant + 1) % 256}`,
  ipv6: (variant) => `2001:db8::${variant + 1}`,
  uri: (variant) => `https://example.com/${variant || ""}`,
  uuid: (variant) => `00000000-0000-4000-8000-${String(variant).padStart(12, "0")}`,
  "json-pointer": (variant) => `/a${variant || ""}`,
  "relative-json-pointer": String,
};

/**
 * Gives an example to each body that a kind defines. Only the names of such schemas have a dot.
 * @param {any} description
 * @param {Sampling["matching"]} matching
 */
function addExamples(description, matching) {
  for (const operation of Object.values(description.paths).flatMap(Object.values)) {
    const body = operation.requestBody?.content?.["application/json"];
    if (body?.schema?.$ref?.includes(".")) body.example ??= sample(body.schema, { description, matching, variant: 0, depth: 0 });
  }
}

/** @type {(schema: any, sampling: Sampling) => unknown} */
function sample(whole, sampling) {
  const schema = flatten(whole, sampling, 0);
  const { variant, depth } = sampling;
  if ("const" in schema) return schema.const;
  if (schema.enum) return schema.enum[variant % schema.enum.length];
  if (variant < schema.examples?.length) return schema.examples[variant];
  const types = [schema.type ?? (schema.properties || depth === 0 ? "object" : "string")].flat();
  if (depth > DEPTH_MAX || (depth > DEPTH_USUAL && types.includes("null"))) return null;
  const type = types.find((name) => name !== "null");
  if (type === "object") return sampleObject(schema, { ...sampling, depth: depth + 1 });
  if (type === "array") return sampleArray(schema, { ...sampling, depth: depth + 1 });
  if (type === "string") return sampleText(schema, sampling);
  if (type === "boolean") return variant % 2 === 0;
  return type ? sampleNumber(schema, type === "integer", variant) : null;
}

/**
 * Replaces references, `allOf` and choices by the keywords that they stand for.
 * @type {(schema: any, sampling: Sampling, hops: number) => any}
 */
function flatten(schema, sampling, hops) {
  if (typeof schema !== "object" || hops > DEPTH_MAX) return {};
  const { $ref, allOf = [], anyOf = [], oneOf = [], ...own } = schema;
  const target = $ref?.split("/").slice(1).reduce((/** @type {any} */ it, /** @type {string} */ name) => it?.[name], sampling.description);
  /** @type {(form: any) => number} */
  const cost = (form) => Number(sampling.depth > DEPTH_USUAL ? JSON.stringify(form).includes('"$ref"') : form.type === "null");
  const chosen = [anyOf, oneOf].map((forms) => {
    const best = forms.filter((/** @type {any} */ form) => cost(form) === Math.min(...forms.map(cost)));
    return best[sampling.variant % best.length];
  });
  const parts = [target, ...allOf, ...chosen].filter(Boolean).map((part) => flatten(part, sampling, hops + 1));
  const merged = Object.assign({}, ...parts, own);
  if (merged.properties) merged.properties = Object.fromEntries([...parts, own].flatMap((part) => Object.entries(part.properties ?? {})));
  merged.required = [...parts, own].flatMap((part) => part.required ?? []);
  return merged;
}

/** @type {(schema: any, sampling: Sampling) => object} */
function sampleObject(schema, sampling) {
  const { properties = {}, required, minProperties = 0, maxProperties = Infinity } = schema;
  const members = new Map();
  for (const name of new Set([...required, ...(sampling.depth > DEPTH_USUAL ? [] : Object.keys(properties))]))
    if (members.size < maxProperties) members.set(name, sample(properties[name], { ...sampling, name }));
  const [pattern, entry = schema.additionalProperties] = Object.entries(schema.patternProperties ?? {})[0] ?? [];
  const isMap = typeof entry === "object" && sampling.depth <= DEPTH_USUAL;
  const count = Math.min(Math.max(minProperties, Number(isMap)), maxProperties, ITEMS_MAX);
  for (let variant = 0; members.size < count && variant < count + ATTEMPTS_MAX; variant++)
    members.set(sample({ type: "string", pattern, ...schema.propertyNames }, { ...sampling, variant }), sample(entry, sampling));
  return Object.fromEntries(members);
}

/** @type {(schema: any, sampling: Sampling) => unknown[]} */
function sampleArray({ prefixItems = [], items, minItems = 0, maxItems = Infinity, uniqueItems }, sampling) {
  const usual = prefixItems.length || Number(sampling.depth <= DEPTH_USUAL);
  const count = Math.min(Math.max(minItems, usual), maxItems, ITEMS_MAX);
  const [found, texts] = [/** @type {unknown[]} */ ([]), new Set()];
  for (let attempt = 0; found.length < count && attempt < count + ATTEMPTS_MAX; attempt++) {
    const item = sample(prefixItems[found.length] ?? items, { ...sampling, variant: sampling.variant + attempt });
    if (!uniqueItems || !texts.has(JSON.stringify(item))) found.push(item);
    texts.add(JSON.stringify(item));
  }
  return found;
}

/** @type {(schema: any, sampling: Sampling) => string} */
function sampleText({ format, pattern = "", minLength = 0, maxLength = Infinity }, { variant, matching, name }) {
  const suffix = variant ? variant.toString(36) : "";
  const words = [name || "string", "string", "STRING", "1"];
  const plain = words.map((word) => word.padEnd(minLength, word).slice(0, maxLength - suffix.length) + suffix);
  const usual = FORMATS[format?.replace(/^idn-/, "").replace(/^(iri|uri-.*|iri-.*)$/, "uri")]?.(variant);
  const candidates = typeof usual === "string" ? [usual] : plain;
  try {
    const expression = new RegExp(pattern, "u");
    for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
      const characters = Array.from(candidates[attempt] ?? matching(pattern));
      const text = characters.slice(0, maxLength).join("");
      if (characters.length >= minLength && expression.test(text)) return text;
    }
  } catch {
    // The browser does not know every syntax of patterns that nodes do.
  }
  return candidates[0];
}

/** @type {(schema: any, isInteger: boolean, variant: number) => number} */
function sampleNumber(schema, isInteger, variant) {
  const { minimum = -Infinity, maximum = Infinity, exclusiveMinimum = -Infinity, exclusiveMaximum = Infinity, multipleOf } = schema;
  const [least, most] = [Math.max(minimum, exclusiveMinimum), Math.min(maximum, exclusiveMaximum)];
  const step = multipleOf ?? (isInteger || most - least > 2 ? 1 : (most - least) / 10 || least || 1);
  /** @type {(number: number) => boolean} */
  const fits = (number) =>
    number >= minimum && number <= maximum && number > exclusiveMinimum && number < exclusiveMaximum && (!isInteger || number % 1 === 0);
  // The multiples of the step around 1, or around the nearest limit. Rounding removes the error of the multiplication.
  const first = Math.ceil(Math.min(Math.max(1, least), most) / step);
  const offsets = Array.from({ length: variant + ATTEMPTS_MAX }, (_, offset) => offset);
  const multiples = [...offsets, ...offsets.map((offset) => -1 - offset)].map((offset) => (first + offset) * step);
  const fitting = multiples.map((number) => (number % 1 === 0 ? number : Number(number.toPrecision(12)))).filter(fits);
  return fitting[variant % fitting.length] ?? least;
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
    const viewer = Reflect.get(window, "SwaggerUIBundle")({
      domNode: place,
      plugins: [plainText, exactNumbers, quickResolver],
      validatorUrl: null,
      filter: true,
      // Each operation has a dozen sample responses, and colouring them makes the page slow.
      syntaxHighlight: false,
      tryItOutEnabled: true,
      defaultModelsExpandDepth: -1,
      operationsSorter: (/** @type {any} */ one, /** @type {any} */ other) => rank(one) - rank(other),
      /** @param {{ url: string, headers: Record<string, string> }} request */
      requestInterceptor(request) {
        Object.assign(request.headers, authorization());
        // The description asks for a percent-encoded id, and the viewer has encoded that once more.
        request.url = request.url.replace(/\/v1\/[^?]*/, (path) => path.replaceAll(/%25(?=[\da-f]{2})/gi, "%"));
        return request;
      },
    });
    addExamples(answer, (pattern) => viewer.fn.jsonSchema202012.sampleFromSchema({ type: "string", pattern }));
    viewer.specActions.updateLoadingStatus("success");
    viewer.specActions.updateSpec(JSON.stringify(adapt(answer)));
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
