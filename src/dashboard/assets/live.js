// Keeps an open page up to date. The server renders everything; all links and forms work without this.
"use strict";

const main = document.querySelector("main");
const notice = document.getElementById("notice");

/** Milliseconds after the last key before a form is previewed, and before a refused stream is asked for again. */
const TYPING = 250;
const RETRY = 2000;

/** @type {EventSource | undefined} */
let stream;
let timer;

/** Opens the stream of changes. A hidden tab has none, since browsers allow only six connections to one host. */
function follow() {
  clearTimeout(timer);
  stream?.close();
  if (document.hidden || !main.dataset.live) return;
  stream = new EventSource(main.dataset.live);
  stream.onmessage = (event) => show(JSON.parse(event.data));
  stream.onerror = () => {
    notice.textContent = "The manager does not answer, so this page may be out of date. Trying again.";
    followIn(RETRY);
  };
}

/** @param {number} pause */
function followIn(pause) {
  clearTimeout(timer);
  timer = setTimeout(follow, pause);
}

/** @param {{notice: string, parts: Record<string, string>}} change */
function show(change) {
  notice.textContent = change.notice;
  for (const [id, html] of Object.entries(change.parts)) {
    const part = document.getElementById(id);
    if (part) Idiomorph.morph(part, html, { morphStyle: "innerHTML", ignoreActiveValue: true, callbacks: { beforeAttributeUpdated } });
  }
}

/**
 * Keeps what the visitor has unfolded or typed.
 * @param {string} name
 * @param {HTMLInputElement} element
 */
function beforeAttributeUpdated(name, element) {
  return name !== "open" && !(name === "value" && element.value !== element.defaultValue);
}

document.addEventListener("input", ({ target: { form } }) => {
  if (!form?.dataset.preview) return;
  clearTimeout(timer);
  timer = setTimeout(preview, TYPING, form);
});

/**
 * Shows what a form would do. It is posted, since it may hold passwords and addresses get into logs.
 * @param {HTMLFormElement} form
 */
async function preview(form) {
  const asked = timer;
  const body = new URLSearchParams([...new FormData(form), ["preview", "1"]]);
  const html = await fetch(form.action, { method: "POST", body }).then((reply) => reply.text()).catch(() => "");
  if (asked !== timer) return;
  const parts = [...new DOMParser().parseFromString(html, "text/html").querySelectorAll(form.dataset.preview)];
  show({
    notice: parts.length ? "" : "The manager does not say where this would go. Load the page again.",
    parts: Object.fromEntries(parts.map((part) => [part.id, part.innerHTML])),
  });
}

// An image may take a while to arrive, and a second click must not make a second container.
document.addEventListener("submit", (event) => {
  if (event.target.method !== "post") return;
  if (event.target.hasAttribute("aria-busy")) event.preventDefault();
  event.target.setAttribute("aria-busy", "true");
});

document.addEventListener("click", ({ target }) => {
  const source = target.dataset.copy && document.getElementById(target.dataset.copy);
  if (!source) return;
  getSelection().selectAllChildren(source);
  navigator.clipboard.writeText(source.textContent).then(
    () => (target.textContent = "Copied"),
    () => (target.textContent = "Press Ctrl-C"),
  );
});

document.addEventListener("visibilitychange", follow);
addEventListener("pagehide", () => stream?.close());
addEventListener("pageshow", () => {
  document.querySelector("form[aria-busy]")?.removeAttribute("aria-busy");
  follow();
});
document.documentElement.classList.add("script");
