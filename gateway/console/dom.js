// Describes elements as plain values, and updates the document to match them. Elements that stay are kept, so a redraw
// leaves focus, selection and typed text alone. Strings only ever become text nodes or attribute values, never markup.

/**
 * Attributes by name, with these exceptions: `key` identifies an element among its siblings, `on…` is a handler, `style`
 * holds custom properties, and `value` is written to a control only when it differs from that of the previous redraw.
 * @typedef {Record<string, unknown>} Props
 * @typedef {{ tag: string, props: Props, children: Child[] }} Spec
 * @typedef {Spec | string | number | false | null | undefined | Children} Child
 * @typedef {{ readonly [index: number]: Child, readonly length: number }} Children
 */

const SVG = "http://www.w3.org/2000/svg";

/** @type {WeakMap<Element, Map<string, ChildNode>>} */
const childrenOf = new WeakMap();
/** @type {WeakMap<Element, Props>} */
const propsOf = new WeakMap();

/**
 * Describes an element. `selector` is a tag with optional classes, such as "p.muted".
 * @param {string} selector
 * @param {Props | null} [props]
 * @param {Child[]} children
 * @returns {Spec}
 */
export function h(selector, props, ...children) {
  const [tag = "div", ...classes] = selector.split(".");
  if (props?.class) classes.push(String(props.class));
  return { tag, props: { ...props, class: classes.join(" ") || null }, children };
}

/**
 * Makes `children` the content of `parent`.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function render(parent, ...children) {
  const before = childrenOf.get(parent);
  if (!before) parent.replaceChildren();
  const wanted = flatten(children, "", new Map());
  for (const [key, node] of before ?? []) if (!wanted.has(key)) node.remove();

  /** @type {Map<string, ChildNode>} */
  const nodes = new Map();
  let place = parent.firstChild;
  for (const [key, child] of wanted) {
    const known = before?.get(key);
    const node = known ?? create(parent, child);
    if (typeof child !== "string") update(/** @type {HTMLElement} */ (node), child);
    else if (node.nodeValue !== child) node.nodeValue = child;
    nodes.set(key, node);
    // Moving an element takes its focus and selection away, so its siblings move instead.
    if (node === place || (known && isInUse(node))) place = node.nextSibling;
    else parent.insertBefore(node, place);
  }
  childrenOf.set(parent, nodes);
}

/**
 * True if the focus or a part of the selected text is inside `node`.
 * @param {Node | null} node
 */
export function isInUse(node) {
  if (!node) return false;
  const selection = getSelection();
  return node.contains(document.activeElement) || (selection?.type === "Range" && selection.containsNode(node, true));
}

/**
 * Has screen readers say `text`.
 * @param {string} text
 */
export function announce(text) {
  document.getElementById("announcements")?.replaceChildren(text);
}

/**
 * Shows a modal dialog, and resolves to the value with which it was closed. That is "" after Escape, and after
 * a navigation such as Back, because the dialog belongs to the page that was left.
 * @param {string} title
 * @param {(draw: (...content: Child[]) => void, close: (value: string) => void) => void} fill
 * @returns {Promise<string>}
 */
export function dialog(title, fill) {
  const element = document.body.appendChild(document.createElement("dialog"));
  element.setAttribute("aria-label", title);
  fill(
    (...content) => render(element, h("h2", null, title), content),
    (value) => element.close(value),
  );
  element.showModal();
  const leave = () => element.close("");
  addEventListener("hashchange", leave);
  return new Promise((resolve) => {
    element.addEventListener("close", () => {
      removeEventListener("hashchange", leave);
      element.remove();
      resolve(element.returnValue);
    });
  });
}

/**
 * Makes a handler that passes a form's values to `action` instead of submitting them.
 * @param {(values: FormData, submitter: HTMLElement | null) => unknown} action
 */
export function submitting(action) {
  return (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    action(new FormData(/** @type {HTMLFormElement} */ (event.currentTarget)), event.submitter);
  };
}

/**
 * Makes a handler that passes a control's value to `action`.
 * @param {(value: string) => unknown} action
 */
export function withValue(action) {
  return (/** @type {Event} */ event) => void action(/** @type {HTMLInputElement} */ (event.currentTarget).value);
}

/**
 * Names each child by its key or position. Absent children keep their position, so their siblings keep their names.
 * @param {Child[]} children
 * @param {string} path
 * @param {Map<string, Spec | string>} into
 */
function flatten(children, path, into) {
  children.forEach((child, index) => {
    if (child === false || child === null || child === undefined || child === "") return;
    if (Array.isArray(child)) {
      flatten(child, `${path}${index}.`, into);
    } else if (typeof child === "object") {
      const spec = /** @type {Spec} */ (child);
      const key = `${path}${spec.tag}=${spec.props.key}`;
      into.set(spec.props.key === undefined || into.has(key) ? `${path}${index}:${spec.tag}` : key, spec);
    } else {
      into.set(`${path}${index}`, String(child));
    }
  });
  return into;
}

/**
 * @param {Element} parent
 * @param {Spec | string} child
 * @returns {ChildNode}
 */
function create(parent, child) {
  if (typeof child === "string") return document.createTextNode(child);
  const isSvg = child.tag === "svg" || parent.namespaceURI === SVG;
  return isSvg ? document.createElementNS(SVG, child.tag) : document.createElement(child.tag);
}

/**
 * @param {HTMLElement} element
 * @param {Spec} spec
 */
function update(element, { tag, props, children }) {
  const before = propsOf.get(element) ?? {};
  for (const name in { ...before, ...props }) {
    const value = props[name];
    if (value === before[name] || name === "key" || (name === "value" && tag !== "progress")) continue;
    if (name.startsWith("on")) {
      Reflect.set(element, name, value ?? null);
    } else if (name === "style") {
      for (const [property, text] of Object.entries(value ?? {})) element.style.setProperty(property, text);
    } else if (value === false || value === null || value === undefined) {
      element.removeAttribute(name);
    } else {
      element.setAttribute(name, value === true ? "" : String(value));
    }
  }
  propsOf.set(element, props);
  render(element, ...children);
  // A control accepts its value only once it has its options and its range.
  if (props.value !== before.value) Reflect.set(element, "value", props.value ?? "");
}
