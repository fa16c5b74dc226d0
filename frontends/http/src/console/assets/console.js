// Keeps a page of the console current. Every page and form also works without this script.
//
// The node sends one message each second. It has the regions whose HTML has changed. If messages stop,
// the page says so and loses its colours, because an old "healthy" is worse than no verdict.

const SILENCE_MS = 5000;
const RETRY_MS = 2000;
const CONTINUE_MS = 300;
const TAIL_ROWS_MAX = 500;

const { body } = document;
const indicator = document.getElementById("indicator");
const banner = document.getElementById("stale");
const title = document.title.split(" · ").slice(1).join(" · ");
let source, timer, cursor;
let asOf = indicator.dataset.time;

function parse(html) {
  const template = document.createElement("template");
  template.innerHTML = html;
  return template.content;
}

const keyOf = (node) => `${node.nodeName} ${node.dataset?.key ?? ""}`;

// Changes `old` into `fresh`, and keeps each node that it can. So focus, selection and scrolling stay.
function patch(old, fresh) {
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    if (name === "open" || name === "data-copied" || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  const unused = [...old.childNodes];
  const pairs = [...fresh.childNodes].map((child) => {
    const place = unused.findIndex((other) => keyOf(other) === keyOf(child));
    return [place < 0 ? null : unused.splice(place, 1)[0], child];
  });
  for (const child of unused) child.remove();
  let next = old.firstChild;
  for (const [kept, child] of pairs) {
    if (kept && kept === next) next = next.nextSibling;
    else old.insertBefore(kept ?? child, next);
    if (kept) patch(kept, child);
  }
}

function apply(message) {
  const focused = document.activeElement;
  for (const html of message.regions ?? []) {
    const fresh = parse(html).firstElementChild;
    const old = document.getElementById(fresh.id);
    if (old) patch(old, fresh);
    // The page showed an error, and the node can now answer.
    else if ("failed" in body.dataset && fresh.id !== "trouble") location.reload();
  }
  if (message.cursor !== undefined) {
    const tail = document.getElementById("tail");
    if (!tail) return location.reload();
    cursor = message.cursor;
    tail.prepend(parse(message.rows));
    while (tail.children.length > TAIL_ROWS_MAX) tail.lastElementChild.remove();
  }
  // A row loses the focus when it moves.
  if (focused?.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

function show(state, reason) {
  body.dataset.stream = state;
  indicator.textContent = { live: "Live", paused: "Paused", broken: "Not live" }[state];
  const text = state === "broken" ? `Not live. This page shows the state of ${asOf} UTC. ${reason}` : "";
  if (banner.textContent !== text) banner.textContent = text;
  const level = state === "live" ? document.querySelector("[data-level]").dataset.level : "not live";
  document.title = `${level} · ${title}`;
}

function close() {
  source?.close();
  clearTimeout(timer);
}

function retry(reason) {
  close();
  show("broken", reason);
  timer = setTimeout(connect, RETRY_MS);
}

function expectMessage() {
  clearTimeout(timer);
  timer = setTimeout(() => retry("The node does not answer. Try the console of another node."), SILENCE_MS);
}

function connect() {
  close();
  // A browser opens only six connections to a node, so hidden tabs give theirs up.
  if (document.hidden) return show("paused");
  const address = new URL(body.dataset.source, location);
  cursor ??= document.getElementById("tail")?.dataset.cursor;
  if (cursor) address.searchParams.set("at", cursor);
  source = new EventSource(address);
  source.onerror = () =>
    retry(
      source.readyState === EventSource.CLOSED
        ? "The node refuses updates: your login has ended, or too many pages are open."
        : "The connection to the node is lost. Try the console of another node.",
    );
  source.onmessage = ({ data }) => {
    const message = JSON.parse(data);
    apply(message);
    if (!message.time) return;
    asOf = message.time;
    show("live");
    expectMessage();
  };
  expectMessage();
}

document.addEventListener("click", async ({ target }) => {
  if (!target.matches?.("button.copy")) return;
  const code = target.previousElementSibling;
  getSelection().selectAllChildren(code);
  try {
    await navigator.clipboard.writeText(code.textContent);
    target.dataset.copied = "";
    setTimeout(() => delete target.dataset.copied, 2000);
  } catch {
    // The browser refuses the clipboard. The command is selected, so Ctrl-C copies it.
  }
});

body.classList.add("scripted");
// A reload must not report a change again.
const here = new URL(location);
if (here.searchParams.has("done")) {
  here.searchParams.delete("done");
  history.replaceState(null, "", here);
}
// A search goes on until it finds something. The pause leaves time for "Stop", and for a change of the form.
const next = document.querySelector("a[data-continues]");
if (next) {
  const going = setTimeout(() => location.replace(next.href), CONTINUE_MS);
  for (const kind of ["click", "input"]) document.addEventListener(kind, () => clearTimeout(going));
}
if (body.dataset.source) {
  document.addEventListener("visibilitychange", connect);
  connect();
}
