// The views of the queues of a space, of one queue and of one job.

import { action, chart, clock, dim, duration, h, line, live, number, pageLinks, pathOf, plural, searchForm, sum, table } from "./common.js";
import { isFinished, stanceLabel, stateLabel, taskLink } from "./task.js";
import { mergeBars, timeline } from "./timeline.js";

const STATES = ["blocked", "scheduled", "waiting", "running", "done", "failed", "cancelled"];
const RARE_STATES = ["blocked", "scheduled", "cancelled"];
// The label and the color of each line of the chart.
const LINES = { waiting: ["waiting", "waiting"], running: ["running", "running"], finished: ["finished", "done"] };
// Counting this many tasks is cheap. Frequent polls keep the timeline complete, although submitters remove finished tasks.
const SMALL_QUEUE_TASKS = 1000;

const total = counts => sum(STATES, state => counts[state]);
const unfinished = counts => total(counts) - counts.done - counts.failed - counts.cancelled;

function progressBar(counts) {
  const parts = ["done", "failed", "running"];
  const part = (state, index) => h("rect", {
    class: state === "done" && counts.differed ? "dissent" : state,
    x: sum(parts.slice(0, index), earlier => counts[earlier]), width: counts[state], height: 1,
  });
  return [
    h("svg", { class: "bar", viewBox: `0 0 ${total(counts) || 1} 1`, preserveAspectRatio: "none", "aria-hidden": true }, parts.map(part)),
    counts.differed > 0 && h("small", { class: "warn", "data-figure": "differed" }, `attesters differed in ${plural(counts.differed, "task")}`),
  ];
}

// Returns the columns for the numbers of tasks in each state. `placeOf` returns the place of a row.
function countColumns(rows, placeOf) {
  const states = STATES.filter(state => !RARE_STATES.includes(state) || rows.some(row => row[state]));
  const cell = (row, state) => h("a", {
    href: pathOf({ ...placeOf(row), query: { state } }), "data-figure": state, class: !row[state] ? "dim" : state === "failed" ? "bad" : "",
  }, number(row[state]));
  return states.map(state => [state, RARE_STATES.includes(state) ? "number optional" : "number", row => cell(row, state)]);
}

const estimate = queue => !unfinished(queue) ? "finished" : queue.ends_in == null ? "no estimate" : `in about ${duration(Math.ceil(queue.ends_in))}`;

function failures(place, queue) {
  const tasks = queue.recent.filter(task => task.state === "failed" || (task.state === "scheduled" && task.error));
  function row(task) {
    const { state, attempts, worker, due_in, error, verdict } = task;
    const notes = [verdict ? "checked" : plural(attempts, "attempt"), worker, due_in != null && `next in ${duration(Math.ceil(due_in))}`];
    // The first line has the exit code, and the last line of a traceback has the cause.
    const lines = (error ?? "").split("\n").filter(text => text.trim());
    return h("div", { class: "failure" },
      h("div", { class: "row" }, taskLink(place, task), h("small", { class: "dim line" }, notes.filter(Boolean).join(" · "))),
      h("code", { class: state }, [...new Set([lines[0], lines.at(-1)])].join(" … ") || verdict?.votes.map(vote => `${vote.name} ${vote.stance}`).join(", ")));
  }
  return tasks.length > 0 && h("section", { class: "card bad", id: "failures" },
    h("div", { class: "row" }, h("h3", {}, "Latest failures"),
      queue.failed > 0 && [h("a", { href: pathOf({ ...place, query: { state: "failed" } }) }, `all ${number(queue.failed)}`),
        queue.may_retry && h("span", { class: "end" }, action("Retry all", "retry-failed", { space: place.space, queue: place.queue }))]),
    h("div", { class: "scroll" }, tasks.map(row)));
}

// Shows a whole queue, or one of its jobs.
function progress(place, queue, job, known) {
  const counts = job ? queue.job : queue, { ends_in } = queue;
  const end = !total(counts) ? "It has no tasks." : !unfinished(counts) ? "All tasks have finished."
    : ends_in == null ? "No estimate of the end yet." : `Ends in about ${duration(Math.ceil(ends_in))}, at ${clock(queue.now + ends_in)}.`;
  const link = h("a", { href: pathOf(place) }, line(`Queue ${queue.label}`));
  const bars = mergeBars(known, queue).filter(bar => !job || `${bar.submitter}/${bar.job}` === jobPath(queue, job));
  return h("section", { class: "card", id: "progress" },
    job && dim(link),
    h("div", { class: "row" }, h("h2", {}, job ? line(`Job ${job}`) : link), h("span", { id: "estimate", class: "end" }, end)),
    h("p", {}, progressBar(counts)),
    !job && queue.pending_reasons.map(text => h("p", { class: "warn pending" }, text)),
    h("div", { class: "progress" }, chart("Tasks over time", queue.history, LINES), timeline(place, queue, bars, !unfinished(counts))));
}

// The path of a job names its submitter, so that it means the same in each console.
const jobPath = (queue, name) => name.includes("/") ? name : queue.own_prefix + name;

function jobTable(place, queue, jobs) {
  const placeOf = job => ({ ...place, job: jobPath(queue, job.name) });
  const name = job => h("a", { href: pathOf(placeOf(job)) }, line(job.name));
  return jobs.length > 0 && h("section", { class: "card", id: "jobs" },
    table([["job", "narrow", name], ["", "fill optional", progressBar], ...countColumns(jobs, placeOf)], jobs));
}

export function taskList(place, signal) {
  const { state = "", submitter, job = place.job, search, name } = place.query;
  // The console remembers the pages of all states under a name, because these tasks change their order.
  const cursor = place.query.cursor ?? (state ? "" : `${Math.random().toString(36).slice(2)}.0`);
  const worker = ({ verdict, worker }) => verdict ? verdict.votes.map(vote => [stanceLabel(vote), " "]) : line(worker);
  const when = task => task.due_in != null ? `in ${duration(Math.ceil(task.due_in))}` : clock((isFinished(task) ? task.ended : task.started) ?? task.pushed);
  const columns = [
    ["task", "wrap", task => taskLink(place, task)],
    ["state", "", stateLabel],
    ["worker", "narrow optional", worker],
    ["duration", "number", task => task.duration != null && duration(task.duration)],
    ["time", "number optional", when],
    ["submitter", "narrow optional", task => line(task.submitter)],
    ["id", "id optional", task => h("code", { class: "dim" }, line(task.id))],
  ];
  function render({ tasks, next }, stop) {
    // A search by name scans the queue, so it is not repeated.
    if (name) stop();
    const isFiltered = state || submitter || job || search || name;
    let none = isFiltered ? "No task matches." : "The queue has no tasks.";
    if (place.query.cursor) none = "No further task matches.";
    if (next) none = "No match so far. The next page searches further.";
    if (name) none += " A batch of map is named after its first input, and a task with a large input after its id.";
    return [table(columns, tasks, none), pageLinks(place, next)];
  }
  const tab = of => h("a", { href: pathOf({ ...place, query: { ...place.query, state: of, cursor: "" } }), "aria-current": of === state }, of || "all");
  return h("section", { class: "card", id: "tasks" },
    h("div", { class: "row" }, h("h3", {}, "Tasks"), h("nav", { class: "tabs", "aria-label": "states" }, ["", ...STATES].map(tab))),
    searchForm(place, { name: "part of a name", search: "beginning of an id, or CLIENT/ID", submitter: "submitter", ...!place.job && { job: "job" } }),
    live(signal, "tasks", { space: place.space, queue: place.queue, state, submitter, job, search, name, cursor }, render));
}

// Returns the part of the view of a queue or a job that does not depend on the query.
export function queueSummary({ space, queue, job }, signal) {
  const place = { space, queue }, known = new Map();
  const render = answer => [
    progress(place, answer, job, known), !job && failures(place, answer), jobTable(place, answer, job ? [answer.job] : answer.jobs),
  ];
  return live(signal, "queue", { ...place, job }, render, answer => total(answer) <= SMALL_QUEUE_TASKS);
}

// Shows the queues of a space, and the progress of the busiest one.
export function queuesView({ space }, signal) {
  const busiest = h("div", {}), placeOf = queue => ({ space, queue: queue.name });
  let shown = null, reading = null;
  function follow(queues) {
    // The choice stays while its queue is busy, so that the page does not jump.
    const current = queues.find(queue => queue.name === shown);
    const [first] = queues.toSorted((one, other) => unfinished(other) - unfinished(one) || total(other) - total(one));
    if (first?.name === shown || (current && (unfinished(current) || !unfinished(first)))) return;
    reading?.abort();
    [shown, reading] = [first?.name, new AbortController()];
    busiest.replaceChildren(first ? queueSummary(placeOf(first), AbortSignal.any([signal, reading.signal])) : "");
  }
  function render({ queues, more }) {
    follow(queues);
    const columns = [
      ["queue", "narrow", queue => h("a", { href: pathOf(placeOf(queue)), "data-queue": queue.name }, h("b", {}, line(queue.label)))],
      ["", "fill optional", progressBar],
      ...countColumns(queues, placeOf),
      ["workers", "number", queue => h("span", { "data-figure": "workers", class: !queue.workers && unfinished(queue) ? "warn" : "" }, queue.workers ? number(queue.workers) : "none")],
      ["end", "number optional", queue => h("span", { class: "dim" }, estimate(queue))],
    ];
    return [
      table(columns, queues, ["This space has no tasks. Try ", h("code", {}, "ls | bts tasks map sums -- sha256sum {}")]),
      more > 0 && dim(`${number(more)} more. `, h("code", {}, "bts tasks ls"), " prints all."),
    ];
  }
  return [h("section", { class: "card", id: "queues" }, live(signal, "queues", { space }, render)), busiest];
}
