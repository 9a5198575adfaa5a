// DOM helpers, formats, paths and requests. Text from the cluster enters the page only as text nodes, never as HTML.

const SVG_TAGS = ["svg", "path", "rect", "svg:a", "svg:title"];
// A poll pauses this many times as long as its request took, so that the console does not slow a busy cluster.
const PAUSE_FACTOR = 30, PAUSE_MIN_MS = 1000, PAUSE_MAX_MS = 30000;
const NOTICE_MS = 6000;
// An answer shows its age from this age on.
const OLD_MS = 4000;

export const $ = id => document.getElementById(id);
const present = children => children.flat(Infinity).filter(child => child != null && child !== false);

// Creates an element. Strings become text nodes.
export function h(tag, attributes, ...children) {
  const element = SVG_TAGS.includes(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag.split(":").pop()) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...present(children));
  return element;
}

// Makes the children of `parent` equal to `wanted`. Keeps existing elements, so that focus, selections and open details survive.
export function update(parent, ...wanted) {
  wanted = present(wanted).map(child => typeof child === "string" ? new Text(child) : child);
  wanted.forEach((next, index) => {
    const old = parent.childNodes[index];
    if (!old) parent.append(next);
    else if (old.isEqualNode(next)) return;
    else if (old.nodeName !== next.nodeName || next.nodeType === Node.TEXT_NODE || old.dataset.key !== next.dataset.key) old.replaceWith(next);
    else {
      for (const { name } of [...old.attributes]) if (name !== "open" && !next.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of next.attributes) old.setAttribute(name, value);
      update(old, [...next.childNodes]);
    }
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

export const sum = (items, of) => items.reduce((total, item) => total + of(item), 0);
export const number = value => Math.round(value).toLocaleString("en");
export const plural = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
export const bytes = count => count < 1e3 ? plural(count, "byte") : count < 1e6 ? `${(count / 1e3).toFixed(1)} kB` : `${(count / 1e6).toFixed(1)} MB`;
export const clock = unix => new Date(unix * 1000).toLocaleTimeString("sv");
export const date = unix => new Date(unix * 1000).toLocaleString("sv");

export function duration(seconds) {
  if (seconds < 1) return `${number(seconds * 1000)} ms`;
  if (seconds < 10) return `${+seconds.toFixed(1)} s`;
  if (seconds < 100) return `${number(seconds)} s`;
  return seconds < 6000 ? `${number(seconds / 60)} min` : `${number(seconds / 3600)} h`;
}

export const dim = (...children) => h("p", { class: "dim" }, children);
export const line = text => text && h("span", { class: "line" }, text);

// `lines` has the label and the color for each number of a sample.
export function chart(title, history, lines) {
  const [first, last] = [history[0], history.at(-1)], span = Math.max(1, last.at - first.at), all = Object.entries(lines);
  const top = Math.max(1, ...history.flatMap(sample => all.map(([name]) => sample[name])));
  const points = name => history.map(sample => `${((sample.at - first.at) / span * 100).toFixed(2)},${(100 - sample[name] / top * 100).toFixed(2)}`);
  return h("div", { id: "chart" },
    h("div", { class: "row" }, h("h3", {}, title), all.map(([name, [label, tone]]) => h("small", { class: tone }, `━ ${number(last[name])} ${label}`))),
    h("div", { class: "plot" },
      h("div", { class: "axis vertical" }, h("span", {}, number(top)), h("span", {}, "0")),
      h("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": true },
        all.map(([name, [, tone]]) => h("path", { class: tone, "data-line": name, d: `M${points(name).join("L")}h0` }))),
      h("div", { class: "axis" }, h("span", {}, clock(first.at)), h("span", {}, clock(last.at)))));
}

// The whole texts that the user has asked for, by their addresses and versions.
const wholeValues = new Map();

// Returns the preview of a value, with links that show and download all of it.
export function valueBox({ text, bytes: size, is_cut, is_binary, is_error }, path, parameters, version = "") {
  const address = url(path, parameters), key = `${address} ${version}`, whole = wholeValues.get(key);
  return [
    text && h("pre", { class: is_error ? "bad" : "" }, whole ?? text),
    !is_error && dim(`${is_binary ? "Binary, " : ""}${bytes(size)}. `,
      is_cut && whole == null && [h("button", { "data-whole": key }, "Show all"), " "], h("a", { href: address, download: "" }, "Download")),
  ];
}

export async function showWhole(key) {
  const response = await fetch(`${key.split(" ")[0]}&shown=true`), text = await response.text();
  if (response.ok) wholeValues.set(key, text);
  else notice(text);
  document.dispatchEvent(new Event("changed"));
}

// Each column is `[title, class, cell]`. `cell` returns the content for a row.
export function table(columns, rows, empty) {
  if (!rows.length) return dim(empty);
  columns = columns.filter(Boolean);
  const head = h("tr", {}, columns.map(([title, kind]) => h("th", { class: kind }, title)));
  const body = rows.map(row => h("tr", {}, columns.map(([, kind, cell]) => h("td", { class: kind }, cell(row)))));
  return h("table", {}, head, body);
}

let noticeTimer;
export function notice(text, tone = "bad") {
  clearTimeout(noticeTimer);
  $("notice").textContent = text;
  $("notice").className = tone;
  $("notice").hidden = false;
  noticeTimer = setTimeout(() => $("notice").hidden = true, NOTICE_MS);
}

// A place is what the fragment of the address names: `{space, tab, queue, job, submitter, id, query}`. A job is `CLIENT/NAME`.
export function pathOf({ space, tab, queue, job, submitter, id, query = {} }) {
  const inQueue = id ? ["tasks", submitter, id] : job ? ["jobs", ...job.split("/")] : [];
  const inSpace = queue ? ["queues", queue, ...inQueue] : tab ? [tab] : [];
  const search = new URLSearchParams(Object.entries(query).filter(([, value]) => value)).toString();
  return `#/${["spaces", space, ...inSpace].map(encodeURIComponent).join("/")}${search && "?"}${search}`;
}

// Throws a URIError for a malformed path.
export function placeOf(path) {
  const [route, search] = path.replace(/^#?\/?/, "").split("?");
  const [, space, tab, queue, kind, name, id] = route.split("/").filter(Boolean).map(decodeURIComponent);
  const query = Object.fromEntries(new URLSearchParams(search));
  return { space, tab, queue, query, ...kind === "jobs" ? { job: [name, id].filter(Boolean).join("/") } : { submitter: name, id } };
}

// Returns a form that puts its fields into the query of the place. It searches only on Enter, because each search may cost an index.
export function searchForm(place, fields) {
  const input = ([name, label]) => h("input", { name, type: "search", placeholder: label, "aria-label": label, value: place.query[name] ?? "", spellcheck: false });
  const form = h("form", { class: "row filters" }, Object.entries(fields).map(input), h("button", {}, "Search"));
  form.addEventListener("submit", event => {
    event.preventDefault();
    const path = pathOf({ ...place, query: { ...place.query, ...Object.fromEntries(new FormData(form)), cursor: "" } });
    // The browser reports no change if the user repeats a search.
    if (path === location.hash) dispatchEvent(new HashChangeEvent("hashchange"));
    else location.hash = path;
  });
  return form;
}

export function pageLinks(place, next) {
  const link = (label, cursor) => h("a", { class: "chip", href: pathOf({ ...place, query: { ...place.query, cursor } }) }, label);
  return (place.query.cursor || next) && h("div", { class: "row pages" }, place.query.cursor && link("First page", ""), next && link("Next page", next));
}

// The token leaves the address at once, so that users can share the address. Each start of the console has its own origin.
const givenToken = new URLSearchParams(location.search).get("token");
if (givenToken) {
  localStorage.setItem("token", givenToken);
  history.replaceState(null, "", `/${location.hash}`);
}

export function url(path, parameters = {}) {
  const given = Object.entries({ ...parameters, token: localStorage.getItem("token") }).filter(([, value]) => value != null);
  return `/${path}?${new URLSearchParams(given)}`;
}

// Returns a button that sends a POST request. The page then reads its data again.
export const action = (label, path, parameters, body = "") =>
  h("button", { "data-action": JSON.stringify({ path, parameters, body }) }, label);

// Waits for `ms`, or until the user has changed something.
function pause(ms) {
  const listening = new AbortController();
  return new Promise(resume => {
    setTimeout(resume, ms);
    for (const name of ["changed", "visibilitychange"]) document.addEventListener(name, resume, { signal: listening.signal });
  }).then(() => listening.abort());
}

// Returns an element that shows what `render` makes of the latest answer. Repeats the request while the page is visible,
// until `signal` aborts. `render` also gets a function with which it can stop the repetition. If `isCheap` accepts
// the answer, the request only waited for the network, and the next request follows soon.
export function live(signal, path, parameters, render, isCheap = () => false) {
  const note = h("p", { class: "warn note", role: "status", hidden: "" }), body = h("div", {}, dim("Loading…"));
  const age = h("small", { class: "dim age" });
  let isFinal = false, readAt = null, factor = PAUSE_FACTOR;
  const timer = setInterval(() => {
    const old = performance.now() - readAt;
    age.textContent = readAt != null && old >= OLD_MS ? `as of ${duration(Math.round(old / 1000))} ago` : "";
  }, 500);
  signal.addEventListener("abort", () => clearInterval(timer));
  async function read() {
    const began = performance.now();
    const response = await fetch(url(path, parameters), { signal });
    isFinal = [400, 403].includes(response.status);
    if (!response.ok) throw new Error(await response.text());
    const answer = await response.json();
    update(body, render(answer, () => isFinal = true));
    factor = isCheap(answer) ? 0 : PAUSE_FACTOR;
    readAt = began;
  }
  (async () => {
    while (!signal.aborted && !isFinal) {
      const began = performance.now();
      if (!document.hidden) {
        const failure = await read().catch(error => error);
        note.textContent = failure ? `${readAt != null ? "This is not current: " : ""}${failure.message}` : "";
        note.hidden = !failure;
        body.hidden = readAt == null;
        body.classList.toggle("stale", !!failure);
      }
      await pause(Math.min(PAUSE_MAX_MS, Math.max(PAUSE_MIN_MS, factor * (performance.now() - began))));
    }
  })();
  return h("div", { class: "live" }, age, note, body);
}
