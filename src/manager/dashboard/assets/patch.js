// Updates the DOM in place. Reusing nodes preserves focus, selection, typed input, open details and scroll positions.
"use strict";

/**
 * Makes the content of `element` match `html`.
 * @param {Element} element
 * @param {string} html
 */
globalThis.patch = (element, html) => {
  const template = document.createElement("template");
  template.innerHTML = html;
  patchChildren(element, template.content);
};

/** Nodes are interchangeable only if their tag, ID and field name agree. */
function kindOf(node) {
  return [node.nodeName, node.getAttribute?.("id"), node.getAttribute?.("name")].join();
}

/** Rows and cards have no IDs, but their links identify the objects that they show. */
function linksOf(node) {
  const links = node.matches?.("a") ? [node] : [...(node.querySelectorAll?.("a") ?? [])];
  return links.map((link) => link.getAttribute("href"));
}

/** Keys for pairing nodes of one kind, most specific first. The last one pairs the rest in order. */
const KEYS = [(node) => node.outerHTML ?? node.data, (node) => linksOf(node).join(), (node) => linksOf(node)[0], () => "any"];

/** Returns a map from new nodes to the existing nodes to reuse for them. */
function pair(existing, desired) {
  const pairs = new Map();
  const unused = new Set(existing);
  for (const keyOf of KEYS) {
    const candidates = new Map();
    for (const node of unused) {
      const key = keyOf(node);
      if (!key) continue;
      const group = `${kindOf(node)} ${key}`;
      if (!candidates.has(group)) candidates.set(group, []);
      candidates.get(group).push(node);
    }
    for (const node of desired) {
      const match = !pairs.has(node) && candidates.get(`${kindOf(node)} ${keyOf(node)}`)?.shift();
      if (unused.delete(match)) pairs.set(node, match);
    }
  }
  return pairs;
}

function patchChildren(parent, source) {
  const desired = [...source.childNodes];
  const pairs = pair(parent.childNodes, desired);
  const reused = new Set(pairs.values());
  for (const node of [...parent.childNodes]) if (!reused.has(node)) node.remove();
  for (const [node, match] of pairs) patchNode(match, node);
  arrange(parent, desired.map((node) => pairs.get(node) ?? node));
}

/** Puts `nodes` into `parent` in order. Moving a node resets its state, so nodes in use stay and others move around them. */
function arrange(parent, nodes) {
  const { anchorNode, focusNode } = getSelection();
  const inUse = [document.activeElement, anchorNode, focusNode];
  let cursor = parent.firstChild;
  for (const node of nodes) {
    const isPinned = inUse.some((used) => node.contains(used));
    const isAhead = cursor && node.parentNode === parent && cursor.compareDocumentPosition(node) & Node.DOCUMENT_POSITION_FOLLOWING;
    // Skipped nodes are moved when their turn comes. Text between elements is cheaper to move than an element.
    const onlySkipsText = cursor instanceof Text && cursor.nextElementSibling === node;
    if (node === cursor || (isAhead && (isPinned || onlySkipsText))) cursor = node.nextSibling;
    else parent.insertBefore(node, cursor);
  }
}

function patchNode(node, source) {
  if (node.isEqualNode(source)) return;
  if (node instanceof CharacterData) {
    node.data = source.data;
    return;
  }
  for (const name of new Set([...node.getAttributeNames(), ...source.getAttributeNames()])) {
    const value = source.getAttribute(name);
    if (value === node.getAttribute(name) || isUserState(node, name)) continue;
    if (value === null) node.removeAttribute(name);
    else node.setAttribute(name, value);
    // An input that was ever edited no longer follows its attribute.
    if (name === "value" && node instanceof HTMLInputElement) node.value = node.defaultValue;
  }
  patchChildren(node, source);
}

/** Returns true if an attribute reflects the user's actions, which updates must not undo. */
function isUserState(element, name) {
  if (name === "open" || name === "aria-busy") return true;
  if (name !== "value" || !(element instanceof HTMLInputElement)) return false;
  return element === document.activeElement || element.value !== element.defaultValue;
}
