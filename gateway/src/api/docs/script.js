// Shows the OpenAPI document and sends calls. External data is only ever inserted as text, never as markup.
"use strict";

const PLACES = ["path", "query", "header", "cookie"];
const METHODS = ["get", "post", "put", "patch", "delete"];
// Maximum number of characters shown of a response; of one that does not end, these are the last.
const SHOWN_CHARACTERS_MAX = 65536;
// A schema shows its fields down to this depth.
const FIELDS_DEPTH_MAX = 12;
let api = null;

const byId = (id) => document.getElementById(id);

// Creates an element with attributes and children; strings become text.
function element(name, attributes = {}, ...children) {
  const made = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (value !== undefined && value !== false) made.setAttribute(key, value === true ? "" : value);
  }
  made.append(...children.filter((child) => child !== null && child !== undefined));
  return made;
}

// Formats a description: text between backticks becomes code.
function prose(text) {
  return (text || "").split("`").map((part, place) => (place % 2 ? element("code", {}, part) : part));
}

// Resolves references within the document.
function resolve(thing) {
  for (let steps = 0; thing && thing.$ref && steps < 16; steps += 1) {
    const path = thing.$ref.replace(/^#\//, "").split("/").map((part) => part.replace(/~1/g, "/").replace(/~0/g, "~"));
    thing = path.reduce((inside, part) => (inside ? inside[part] : undefined), api);
  }
  return thing || {};
}

// Returns a value that fits a schema, as a starting point.
function example(schema, depth = 0) {
  const said = resolve(schema);
  if (depth > 6) return null;
  if (said.default !== undefined) return said.default;
  if (said.const !== undefined) return said.const;
  if (said.enum) return said.enum[0];
  const choice = (said.oneOf || said.anyOf || said.allOf || [])[0];
  if (choice) return example(choice, depth + 1);
  const type = Array.isArray(said.type) ? said.type[0] : said.type;
  if (type === "object" || said.properties) {
    const names = Object.keys(said.properties || {});
    return Object.fromEntries(names.map((name) => [name, example(said.properties[name], depth + 1)]));
  }
  if (type === "array") return said.items ? [example(said.items, depth + 1)] : [];
  if (type === "integer" || type === "number") return Math.max(said.minimum || 0, 1);
  if (type === "boolean") return false;
  if (type === "string") return "text";
  return null;
}

// Indents JSON without parsing its numbers, which may exceed the precision of a double.
function indent(json) {
  let out = "", depth = 0, inString = false;
  const line = () => "\n" + "  ".repeat(depth);
  for (let at = 0; at < json.length; at += 1) {
    const sign = json[at];
    if (inString) {
      out += sign;
      if (sign === "\\") { at += 1; out += json[at]; } else if (sign === "\"") inString = false;
    } else if (sign === "\"") {
      inString = true; out += sign;
    } else if (sign === "{" || sign === "[") {
      const closing = sign === "{" ? "}" : "]";
      if (json[at + 1] === closing) { out += sign + closing; at += 1; } else { depth += 1; out += sign + line(); }
    } else if (sign === "}" || sign === "]") {
      depth -= 1; out += line() + sign;
    } else if (sign === ",") {
      out += sign + line();
    } else if (sign === ":") {
      out += ": ";
    } else if (!/\s/.test(sign)) {
      out += sign;
    }
  }
  return out;
}

function fieldOf(parameter) {
  const schema = resolve(parameter.schema);
  const placeholder = String(parameter.example ?? (["where", "until"].includes(parameter.name) ? "field:eq:value" : ""));
  const attributes = { name: `${parameter.in}:${parameter.name}`, required: parameter.required === true };
  let field;
  if (schema.enum) {
    field = element("select", attributes, element("option", { value: "" }, ""),
      ...schema.enum.map((value) => element("option", { value }, String(value))));
  } else {
    field = element("input", { ...attributes, placeholder, autocomplete: "off", spellcheck: "false" });
    if (parameter.in === "path" && parameter.example !== undefined) field.value = placeholder;
  }
  const where = parameter.in === "path" ? "" : ` (${parameter.in})`;
  // The description tells programs to percent-encode an id, which here would encode it twice.
  const about = attributes.name === "path:id" ? "Any text. This form encodes it." : parameter.description;
  const label = element("label", {}, element("span", {}, parameter.name + where), field);
  const more = schema.type === "array" ? moreButton(field, parameter.name, schema.maxItems) : null;
  return element("div", {}, label, more, element("small", {}, ...prose(about)));
}

// Makes the button that adds a further field for a parameter which may be repeated.
function moreButton(first, name, most = Infinity) {
  const button = element("button", { type: "button", class: "more" }, `Add another ${name}`);
  let count = 1;
  button.addEventListener("click", () => {
    const field = first.cloneNode();
    count += 1;
    field.value = "";
    field.setAttribute("aria-label", `${name} ${count}`);
    button.before(field);
    button.hidden = count >= most;
    field.focus();
  });
  return button;
}

// Builds the request from the fields of a form.
function requestOf(form, path, method, body, accept) {
  let url = path;
  const query = new URLSearchParams();
  const headers = new Headers();
  for (const field of form.querySelectorAll("[name]")) {
    const [place, name] = field.name.split(/:(.*)/);
    if (field.value === "") continue;
    if (place === "path") url = url.replace(`{${name}}`, encodeURIComponent(field.value));
    if (place === "query") query.append(name, field.value);
    if (place === "header") headers.set(name, field.value);
  }
  if (accept && accept.value) headers.set("Accept", accept.value);
  if (byId("credential").value) headers.set("Authorization", `Bearer ${byId("credential").value}`);
  if (body && body.value.trim() !== "") headers.set("Content-Type", "application/json");
  const text = [...query].length ? `?${query}` : "";
  // Relative to this page, so that a path prefix added by a proxy is kept.
  const target = new URL(`.${url}${text}`, document.baseURI);
  return new Request(target, { method: method.toUpperCase(), headers, cache: "no-store",
    body: body && body.value.trim() !== "" ? body.value : undefined });
}

async function send(request, output, controller) {
  const started = performance.now();
  output.replaceChildren("Waiting for the answer …");
  const response = await fetch(request, { signal: controller.signal });
  const time = Math.round(performance.now() - started);
  const status = element("p", { class: response.ok ? "good" : "bad" },
    `${response.status} ${response.statusText} after ${time} ms`);
  const headers = element("dl");
  response.headers.forEach((value, name) => headers.append(element("dt", {}, name), element("dd", {}, value)));
  const shown = element("pre", { tabindex: "0", role: "group", "aria-label": "Body of the answer" });
  output.replaceChildren(status, shown, element("details", {}, element("summary", {}, "Response headers"), headers));
  const isJson = /json/.test(response.headers.get("content-type") || "");
  const decoder = new TextDecoder();
  let text = "";
  if (!response.body) return;
  const reader = response.body.getReader();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) break;
    text += decoder.decode(value, { stream: true });
    if (!isJson) {
      text = text.slice(-SHOWN_CHARACTERS_MAX);
      shown.textContent = text;
    }
  }
  shown.textContent = isJson ? indent(text).slice(0, SHOWN_CHARACTERS_MAX) : text;
}

const choicesOf = (schema) => schema.oneOf || schema.anyOf || [];
const isSchema = (thing) => typeof thing === "object" && thing !== null;

// Names the type of a schema in words, with the values that it lists.
function typeOf(given, depth = 0) {
  const schema = resolve(given);
  if (schema.const !== undefined) return JSON.stringify(schema.const);
  if (schema.enum) return schema.enum.map((value) => JSON.stringify(value)).join(" | ");
  if (depth > 3) return "…";
  if (choicesOf(schema).length > 0) return [...new Set(choicesOf(schema).map((choice) => typeOf(choice, depth + 1)))].join(" | ");
  return [schema.type ?? (schema.properties ? "object" : "any JSON")].flat().map((type) => {
    if (type === "array" && isSchema(schema.items)) return `array of ${typeOf(schema.items, depth + 1)}`;
    if (type === "object" && isSchema(schema.additionalProperties)) return `map of ${typeOf(schema.additionalProperties, depth + 1)}`;
    return schema.format && type !== "null" ? `${type} (${schema.format})` : type;
  }).join(" | ");
}

// Lists the fields of a schema, or of the elements of an array or a map, with all references resolved. `within` has the schemas around
// it, at which a recursive one ends.
function fieldsOf(given, within = []) {
  const schema = resolve(given);
  if (within.includes(schema)) return [element("p", { class: "about" }, "It has the same fields as above.")];
  if (within.length > FIELDS_DEPTH_MAX && schema.properties) return [element("p", { class: "about" }, "Deeper fields are in openapi.json.")];
  const inside = (inner) => fieldsOf(inner, [...within, schema]);
  const rows = Object.entries(schema.properties || {}).map(([name, field]) => {
    const about = field.description || resolve(field).description;
    return element("li", {}, element("code", { class: "name" }, name), " ", element("span", { class: "type" }, typeOf(field)),
      (schema.required || []).includes(name) ? null : element("span", { class: "about" }, "optional"),
      about ? element("p", {}, ...prose(about)) : null, ...inside(field));
  });
  const forms = choicesOf(schema).map((choice) => [resolve(choice).description, inside(choice)]).filter(([, fields]) => fields.length > 0);
  const alternatives = forms.flatMap(([about, fields], place) => (forms.length === 1 ? fields
    : [element("p", { class: "about" }, place === 0 ? "Either: " : "Or: ", ...prose(about)), ...fields]));
  const contents = [schema.items, schema.additionalProperties, ...(schema.allOf || [])].filter(isSchema).flatMap(inside);
  return [...(rows.length > 0 ? [element("ul", { class: "schema" }, ...rows)] : []), ...alternatives, ...contents];
}

function schemaBlock(title, schema, open = false) {
  const name = schema.$ref ? schema.$ref.split("/").pop() : "";
  const fields = fieldsOf(schema);
  const plain = typeOf(schema) === "object" ? "An object without declared fields." : typeOf(schema);
  return element("details", { open }, element("summary", {}, name ? `${title}: ${name}` : title),
    ...(fields.length > 0 ? fields : [element("p", { class: "type" }, plain)]));
}

// Builds the form that sends a call, with the response below it. Headers are folded away, because few calls need any.
function formOf(path, method, operation, shared) {
  const parameters = [...shared, ...(operation.parameters || [])].map(resolve);
  parameters.sort((one, other) => PLACES.indexOf(one.in) - PLACES.indexOf(other.in));
  const form = element("form");
  const content = operation.requestBody && resolve(operation.requestBody).content["application/json"];
  const types = Object.keys(resolve((operation.responses || {})["200"]).content || {});
  const accept = types.length > 1
    ? element("select", {}, ...types.map((type) => element("option", { value: type }, type))) : null;
  let body = null;
  const headers = parameters.filter((parameter) => parameter.in === "header");
  form.append(element("div", { class: "fields" }, ...parameters.filter((one) => !headers.includes(one)).map(fieldOf),
    accept && element("label", {}, "Accept (header)", accept)));
  if (content) {
    body = element("textarea", { spellcheck: "false" });
    body.value = JSON.stringify(example(content.schema || {}), null, 2);
    form.append(element("label", {}, "Body", body), schemaBlock("Fields of the body", content.schema || {}));
    body.rows = Math.min(body.value.split("\n").length, 16);
  }
  if (headers.length > 0) {
    form.append(element("details", {}, element("summary", {}, "Request headers"),
      element("div", { class: "fields" }, ...headers.map(fieldOf))));
  }
  const stop = element("button", { type: "button", hidden: true }, "Stop");
  const output = element("div", { role: "status", "aria-live": "polite" });
  form.append(element("div", { class: "buttons" }, element("button", { type: "submit" }, "Send"), stop), output);
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const controller = new AbortController();
    stop.onclick = () => controller.abort();
    stop.hidden = false;
    try {
      await send(requestOf(form, path, method, body, accept), output, controller);
    } catch (error) {
      output.append(element("p", { class: "bad" }, controller.signal.aborted ? "Stopped." : `No answer: ${error.message}`));
    }
    stop.hidden = true;
  });
  return form;
}

function fill(container, path, method, operation, shared) {
  const answers = Object.entries(operation.responses || {}).map(([status, answer]) => [status, resolve(answer)]);
  if (operation.description) container.append(element("p", {}, ...prose(operation.description)));
  container.append(element("h3", {}, "Request"), formOf(path, method, operation, shared), element("h3", {}, "Answers"));
  const list = element("dl");
  for (const [status, answer] of answers) {
    const schema = (answer.content || {})["application/json"] || Object.values(answer.content || {})[0];
    list.append(element("dt", {}, status), element("dd", {}, ...prose(answer.description),
      schema && status.startsWith("2") ? schemaBlock("Fields", schema.schema || {}, status === "200") : ""));
  }
  container.append(list);
}

function operationBlock(path, method, operation, shared) {
  const container = element("div");
  const block = element("details", { class: "operation", "data-text": `${method} ${path} ${operation.summary || ""}`.toLowerCase() },
    element("summary", {}, element("span", { class: "method" }, method.toUpperCase()),
      element("span", { class: "path" }, path), element("span", { class: "about" }, operation.summary || "")),
    container);
  block.addEventListener("toggle", () => {
    if (block.open && !container.hasChildNodes()) fill(container, path, method, operation, shared);
  });
  return block;
}

// Shows a command of one of the cluster's kinds, ready to send. If the caller may see none, it shows the list of kinds.
function firstCall() {
  const commands = Object.keys(api.paths).filter((path) => /^\/v1\/entities\/(?!berth-)[\w-]+\/\{id\}\/[\w-]+$/.test(path)
    && api.paths[path].post && !path.endsWith("/events"));
  const path = commands.find((one) => one.endsWith("/counter/{id}/add")) || commands[0] || "/v1/kinds";
  const method = commands.length > 0 ? "post" : "get";
  const form = formOf(path, method, api.paths[path][method], api.paths[path].parameters || []);
  const curl = element("pre", { tabindex: "0", role: "group", "aria-label": "The same call with curl" });
  const update = () => { curl.textContent = curlOf(form, path, method); };
  form.addEventListener("input", update);
  update();
  const about = commands.length > 0
    ? "Send a command. It changes a real entity, which is created by its first event." : "List the kinds of this cluster.";
  return [element("h2", {}, "A first call"), element("p", {}, about),
    element("div", { class: "first" },
      element("p", {}, element("span", { class: "method" }, method.toUpperCase()), element("span", { class: "path" }, path)), form),
    element("p", {}, "The same from a terminal:"), curl];
}

// Writes the call of a form for a POSIX shell. The credential is left out, because the text is meant to be copied.
function curlOf(form, path, method) {
  const quoted = (word) => `'${word.replaceAll("'", "'\\''")}'`;
  const id = form.elements["path:id"], body = form.querySelector("textarea");
  const url = new URL(`.${id ? path.replace("{id}", encodeURIComponent(id.value)) : path}`, document.baseURI);
  for (const field of form.querySelectorAll("[name^='query:']")) {
    if (field.value !== "") url.searchParams.append(field.name.slice("query:".length), field.value);
  }
  const words = [`curl -X ${method.toUpperCase()} ${quoted(url.href)}`];
  if (byId("credential").value) words.push('-H "authorization: Bearer $TOKEN"');
  for (const field of form.querySelectorAll("[name^='header:']")) {
    if (field.value !== "") words.push(`-H ${quoted(`${field.name.slice("header:".length)}: ${field.value}`)}`);
  }
  if (body) words.push(`-H 'content-type: application/json' -d ${quoted(body.value.replace(/\s*\n\s*/g, ""))}`);
  return words.join(" \\\n  ");
}

function show() {
  byId("first").replaceChildren(...firstCall());
  document.title = `${api.info.title}: the API`;
  byId("version").textContent = api.info.version;
  byId("description").replaceChildren(...prose(api.info.description));
  const sections = new Map((api.tags || []).map((tag) => [tag.name,
    element("section", {}, element("h2", {}, tag.name), element("p", {}, ...prose(tag.description)))]));
  for (const [path, item] of Object.entries(api.paths)) {
    for (const method of METHODS.filter((method) => item[method])) {
      const section = sections.get((item[method].tags || [])[0]);
      if (section) section.append(operationBlock(path, method, item[method], item.parameters || []));
    }
  }
  byId("operations").replaceChildren(...sections.values());
  filter();
}

function filter() {
  const words = byId("filter").value.toLowerCase().split(/\s+/).filter(Boolean);
  let count = 0;
  for (const section of document.querySelectorAll("section")) {
    let found = 0;
    for (const block of section.querySelectorAll(".operation")) {
      block.hidden = !words.every((word) => block.dataset.text.includes(word));
      found += block.hidden ? 0 : 1;
    }
    section.hidden = found === 0;
    count += found;
  }
  byId("state").textContent = `${count} ${count === 1 ? "call" : "calls"}`;
}

async function load() {
  byId("state").textContent = "Loading the description …";
  try {
    const headers = byId("credential").value ? { Authorization: `Bearer ${byId("credential").value}` } : {};
    const response = await fetch("openapi.json", { headers });
    const text = await response.json();
    if (!response.ok) throw new Error(text.detail || `status ${response.status}`);
    api = text;
    show();
  } catch (error) {
    byId("state").textContent = `The description cannot be loaded: ${error.message}`;
  }
}

byId("settings").addEventListener("submit", (event) => { event.preventDefault(); load(); });
byId("filter").addEventListener("input", () => { if (api) filter(); });
load();
