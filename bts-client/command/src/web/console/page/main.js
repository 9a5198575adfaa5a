// The router: shows the view that the fragment of the address names, and handles buttons and server-sent events.

import { keysView, tuplesView } from "./browse.js";
import { showControls, showHealth, showOverview } from "./cluster.js";
import { $, h, line, live, notice, pathOf, placeOf, plural, showWhole, update, url } from "./common.js";
import { queueSummary, queuesView, taskList } from "./queue.js";
import { taskView } from "./task.js";

const TABS = { queues: "Queues", tuples: "Tuples", keys: "Keys" };
const DEFAULT_SPACE = "default";
const DEMO = { space: "queens", tab: "tuples", query: { search: '("board", string)', state: "claimed" } };
// A button ignores clicks for this long after an action, because it may have become the opposite action.
const REPEAT_MS = 1000;

let place = null, spaces = { shown: [], more: 0 }, events = null, hasDemo = false;
// The tab on which the current space opens, and the controller that ends the requests for its contents.
let firstTab = null, counting = null;
const pressedAt = new WeakMap();
// The parts of the current view, each with its key, its element, and the controller that ends its requests.
let parts = [];

// Returns `[key, view]` for each part of a place. A part with an unchanged key stays, so a filter does not reload the chart.
function partsOf(place) {
  const { space, queue, job, id, tab } = place, path = pathOf(place);
  if (id) return [[path, taskView]];
  if (queue) return [[`summary ${pathOf({ space, queue, job })}`, queueSummary], [path, taskList]];
  return tab ? [[path, tab === "tuples" ? tuplesView : tab === "keys" ? keysView : queuesView]] : [];
}

// An address without a path opens the demo, or a space that has something to show.
function start() {
  const readable = spaces.shown.filter(it => it.may_read);
  const first = readable.find(it => it.name === DEFAULT_SPACE) ?? readable[0];
  return hasDemo ? { ...DEMO } : { space: first?.name ?? DEFAULT_SPACE, query: {} };
}

function restart() {
  if (!placeOf(location.hash).space && start().space !== place.space) navigate();
}

function countContents(space) {
  counting?.abort();
  [firstTab, counting] = [null, new AbortController()];
  function open(tab) {
    firstTab ??= tab;
    if (!place.tab) navigate();
  }
  function render({ queues, tasks, tuples, keys }) {
    open(tasks ? "queues" : tuples ? "tuples" : keys && !queues ? "keys" : "queues");
    const counts = Object.entries({ task: tasks, tuple: tuples, key: keys }).filter(([, count]) => count);
    return `The space has ${counts.map(([noun, count]) => plural(count, noun)).join(", ") || "nothing to list"}.`;
  }
  $("contents").replaceChildren(live(counting.signal, "contents", { space }, render));
}

// Without an event, the page has chosen a space or a tab by itself, and must not overwrite a path that the user is typing.
function navigate(event) {
  const before = place;
  try {
    place = placeOf(location.hash);
  } catch {
    notice("This path is malformed.");
    place = placeOf("");
  }
  if (!place.space) place = start();
  if (place.space !== before?.space) countContents(place.space);
  place.tab ??= firstTab;
  const focused = document.activeElement.closest(".filters") && document.activeElement.name;
  document.title = `${place.job ?? place.queue ?? place.space} · BTS`;
  const old = parts;
  // A repeated search creates the last part again, which has the results.
  const reusable = before && pathOf(before) === pathOf(place) ? old.slice(0, -1) : old;
  parts = partsOf(place).map(([key, view]) => {
    const requests = new AbortController();
    return reusable.find(part => part.key === key) ?? { key, requests, element: h("div", {}, view(place, requests.signal)) };
  });
  for (const part of old.filter(part => !parts.includes(part))) {
    part.requests.abort();
    part.element.remove();
  }
  $("view").append(...parts.filter(part => !old.includes(part)).map(part => part.element));
  if (parts[0] !== old[0]) scrollTo(0, 0);
  else parts.at(-1)?.element.scrollIntoView({ block: "nearest" });
  if (focused) document.querySelector(`.filters [name=${focused}]`)?.focus();
  $("cluster").hidden = !!place.queue;
  $("search").hidden = place.space !== DEMO.space;
  if (event || document.activeElement !== $("go").elements.path) $("go").elements.path.value = pathOf(place).slice(1);
  const tab = ([name, label]) => h("a", { href: pathOf({ space: place.space, tab: name }), "aria-current": name === place.tab }, label);
  update($("tabs"), Object.entries(TABS).map(tab));
  showSpaces();
  if (place.space !== before?.space) listen();
}

function showSpaces() {
  const { shown, more } = spaces;
  const all = shown.some(it => it.name === place.space) ? shown : [...shown, { name: place.space, label: place.space }];
  const chip = ({ name, label, may_read }) => h("a", { class: "chip", href: pathOf({ space: name }), "data-space": name, "aria-current": name === place.space },
    line(label), may_read === false && h("small", { class: "dim" }, "no access"));
  update($("spaces"), all.toSorted((one, other) => one.name.localeCompare(other.name)).map(chip),
    more > 0 && h("span", { class: "dim" }, `and ${plural(more, "more space")}`));
  $("find-space").hidden &&= !more;
}

// Receives events only while the page is visible.
function listen() {
  events?.close();
  if (document.hidden) return;
  events = new EventSource(url("events", { space: place.space, search: $("find-space").elements.search.value }));
  const on = (name, show) => events.addEventListener(name, event => event.data !== "null" && show(JSON.parse(event.data)));
  on("overview", showOverview);
  on("spaces", latest => {
    spaces = latest;
    showSpaces();
    restart();
  });
  on("controls", latest => {
    showControls(latest);
    hasDemo = latest.workers.length > 0;
    restart();
  });
  events.onopen = () => document.querySelector("main").classList.remove("stale");
  events.onerror = ({ target }) => {
    // The browser gives up after an HTTP error, and retries after a network error.
    showHealth(target.readyState === EventSource.CLOSED ? "The token is wrong or missing. Open the whole address that bts has printed."
      : "The console has stopped. If you start it again, open its new address.", "bad");
    document.querySelector("main").classList.add("stale");
  };
}

async function press(button) {
  const { path, parameters, body } = JSON.parse(button.dataset.action);
  if (performance.now() - pressedAt.get(button) < REPEAT_MS) return;
  pressedAt.set(button, Infinity);
  button.disabled = true;
  try {
    const response = await fetch(url(path, parameters), { method: "POST", body });
    if (!response.ok) notice(await response.text());
    else if (body.includes("start-demo")) location.hash = pathOf(DEMO);
    else if (body.includes("worker-lies")) location.hash = pathOf({ space: DEFAULT_SPACE, queue: "checked-demo", query: { state: "done" } });
    document.dispatchEvent(new Event("changed"));
  } catch {
    notice("The console does not answer.");
  }
  button.disabled = false;
  pressedAt.set(button, performance.now());
}

function onSubmit(id, handle) {
  $(id).addEventListener("submit", event => {
    event.preventDefault();
    handle(event.target.elements);
  });
}

// The user may paste a path, or the whole address of another console.
onSubmit("go", ({ path }) => location.hash = path.value.trim().split("#").at(-1));
onSubmit("find-space", listen);
$("go").elements.path.addEventListener("focus", event => event.target.select());
$("copy").addEventListener("click", () => navigator.clipboard.writeText(pathOf(place).slice(1)).then(
  () => notice("Copied. A colleague can paste the path into this field of their own console. Never share the token: it lets others act as you.", "dim"),
  () => $("go").elements.path.focus()));
$("download").href = url("evidence.txt");
document.addEventListener("click", ({ target }) => target.dataset.action ? press(target) : target.dataset.whole && showWhole(target.dataset.whole));
document.addEventListener("visibilitychange", listen);
addEventListener("hashchange", navigate);
navigate();
