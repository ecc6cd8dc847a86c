// Keeps an open page up to date. The server renders everything; all links and forms work without this.
/* global patch */
"use strict";

const main = document.querySelector("main");
const notice = document.getElementById("notice");

/** Delays before previewing a form after a keystroke, and before reconnecting. */
const DEBOUNCE_MS = 250;
const RETRY_MS = 2000;

/** @type {EventSource | undefined} */
let stream;
let timer;

/** Opens the stream of changes. A hidden tab has none, since browsers allow only six connections to one host. */
function connect() {
  clearTimeout(timer);
  stream?.close();
  if (document.hidden || !main.dataset.live) return;
  stream = new EventSource(main.dataset.live);
  stream.onmessage = (event) => show(JSON.parse(event.data));
  stream.onerror = () => {
    notice.textContent = "The manager does not respond, so this page may be out of date. Trying again.";
    reconnectAfter(RETRY_MS);
  };
}

/** @param {number} delay */
function reconnectAfter(delay) {
  clearTimeout(timer);
  timer = setTimeout(connect, delay);
}

/** @param {{notice: string, parts: Record<string, string>}} change */
function show(change) {
  notice.textContent = change.notice;
  for (const [id, html] of Object.entries(change.parts)) {
    const part = document.getElementById(id);
    if (part) patch(part, html);
  }
}

document.addEventListener("input", ({ target: { form } }) => {
  if (!form?.dataset.preview) return;
  clearTimeout(timer);
  timer = setTimeout(preview, DEBOUNCE_MS, form);
});

/**
 * Previews a form. Uses POST, because fields may contain passwords and URLs are logged.
 * @param {HTMLFormElement} form
 */
async function preview(form) {
  const request = timer;
  const body = new URLSearchParams([...new FormData(form), ["preview", "1"]]);
  const html = await fetch(form.action, { method: "POST", body }).then((response) => response.text()).catch(() => "");
  if (request !== timer) return;
  const parts = [...new DOMParser().parseFromString(html, "text/html").querySelectorAll(form.dataset.preview)];
  show({
    notice: parts.length ? "" : "The preview failed. Reload the page.",
    parts: Object.fromEntries(parts.map((part) => [part.id, part.innerHTML])),
  });
}

// An image pull can be slow, and a second click must not create a second container.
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

document.addEventListener("visibilitychange", connect);
addEventListener("pagehide", () => stream?.close());
addEventListener("pageshow", () => {
  document.querySelector("form[aria-busy]")?.removeAttribute("aria-busy");
  connect();
});
document.documentElement.classList.add("script");
