// The view of one task, and the parts with which lists show a task.

import { action, bytes, date, dim, duration, h, line, live, number, pathOf, plural, table, url, valueBox } from "./common.js";

const COLLECTED_MS = 5000;

export const isFinished = ({ state }) => ["done", "failed", "cancelled"].includes(state);
export const taskPath = ({ space, queue }, { submitter, id }) => pathOf({ space, queue, submitter, id });
export const taskParameters = ({ space, queue }, { submitter, id }) => ({ space, queue, id: `${submitter}/${id}` });

export function taskName({ name }) {
  const [, directory, file] = name.match(/^((?![{["])\S*\/)([^/]+)$/) ?? [name, "", name];
  return h("code", { class: "name line" }, h("bdi", { dir: "ltr" }, directory), h("bdi", { dir: "ltr" }, file));
}

export const taskLink = (place, task) => h("a", { href: taskPath(place, task), "data-task": task.id }, taskName(task));

// A result from which an attester dissents is not green.
export function toneOf({ state, verdict }) {
  if (verdict?.is_disputed) return "disputed";
  return state === "done" && verdict?.votes.some(vote => vote.stance === "differed") ? "dissent" : state;
}

export const stateLabel = task => h("span", { class: toneOf(task), "data-state": task.state }, task.verdict?.is_disputed ? "disputed" : task.state);
export const stanceLabel = ({ name, stance }, text = `${name} ${stance}`) => h("span", { class: stance, "data-stance": stance }, text);

const card = (id, title, ...children) => h("section", { class: "card", id }, h("h3", {}, title), children);

function facts(rows) {
  const row = ([name, value]) => h("tr", {}, h("th", {}, name), h("td", { "data-fact": name }, value));
  return h("table", { class: "facts" }, rows.filter(([, value]) => value).map(row));
}

function details(place, task) {
  const { space, queue } = place, { verdict, job } = task;
  return card("details", "Details", facts([
    ["id", h("code", {}, task.id)],
    ["job", job && h("a", { href: pathOf({ space, queue, job: `${task.submitter}/${job}` }) }, job)],
    ["submitter", task.submitter],
    ["worker", task.worker],
    ["allowed workers", task.workers?.join(", ")],
    ["priority", task.priority !== "normal" && task.priority],
    ["inputs", task.inputs > 1 && number(task.inputs)],
    ["attempts", !verdict && number(task.attempts)],
    ["lost claims", task.lost_claims > 0 && number(task.lost_claims)],
    ["must return", task.returns.length > 0 && h("code", {}, task.returns.join(", "))],
    ["receipt", verdict?.has_receipt && h("a", { href: url("receipt.json", taskParameters(place, task)) }, "Download the receipt")],
  ]));
}

function times({ state, pushed, started, ended, due_in, attempts, verdict, duration: seconds }) {
  const step = (at, note) => at != null && [date(at), note && h("span", { class: "dim" }, ` · ${note}`)];
  return card("times", "Times", facts([
    ["pushed", step(pushed)],
    [attempts > 1 ? "last started" : "started", step(started, `${duration(Math.max(0, started - pushed))} after the push`)],
    ["ended", step(ended, seconds != null && `ran for ${duration(seconds)}`)],
    ["due", due_in != null && `in ${duration(Math.ceil(due_in))}`],
    ["deadline", !isFinished({ state }) && step(verdict?.deadline)],
  ]));
}

function dependencies(place, { dependencies: all, more_dependencies: more }) {
  const item = it => h("div", { class: "row tight" }, h("a", { class: "line", href: taskPath(place, it) }, h("code", {}, it.id)),
    it.is_unfinished && h("span", { class: "warn end" }, "unfinished"));
  return all.length > 0 && card("dependencies", "Runs after", h("div", { class: "scroll" }, all.map(item)), more > 0 && dim(`and ${number(more)} more`));
}

function votes({ agree, votes: all }) {
  const columns = [["attester", "narrow", it => line(it.name)], ["stance", "", it => stanceLabel(it, it.stance)],
                   ["SHA-256, of the parts that differ if any do", "wrap", it => h("code", {}, it.detail)]];
  return card("votes", `${agree} of ${all.length} attesters must agree`, table(columns, all));
}

const squeezed = text => text.replace(/\s+/g, " ").trim();

// Shows errors, the worker's report and the logs. An error often contains the end of the log, so each text appears only once.
function messages({ errors, report, logs, verdict, reason }) {
  errors = verdict ? [] : errors;
  const isRepeated = text => errors.some(error => squeezed(error).includes(squeezed(text)));
  const distinct = [...new Set(errors.toReversed())];
  const count = error => errors.filter(it => it === error).length;
  const error = text => [h("pre", { class: "bad" }, text), count(text) > 1 && dim(`${count(text)} attempts failed with this error.`)];
  function log({ worker, attempt, text }) {
    const title = `${worker}, attempt ${attempt}`, lastLine = text.trimEnd().split("\n").at(-1);
    return isRepeated(lastLine) ? h("details", {}, h("summary", {}, title), h("pre", {}, text)) : [dim(title), h("pre", {}, text)];
  }
  return [
    errors.length > 0 && card("errors", reason ? "Error" : "Failed attempts", error(distinct[0]),
      distinct.length > 1 && h("details", {}, h("summary", {}, plural(distinct.length - 1, "earlier error")), distinct.slice(1).map(error))),
    report && !isRepeated(report) && !logs?.some(it => it.text.includes(report.split(" ... ").at(-1))) && card("report", "Report", h("pre", {}, report)),
    card("logs", "Logs", logs?.length ? logs.map(log) : dim(logs ? "The task has logged nothing." : "Only the submitter can read the logs.")),
  ].filter(Boolean);
}

function payload(place, side, title, { values = [], more, files = [], are_files_gone, problem }, { job, ended }) {
  const parameters = { ...taskParameters(place, place), side };
  const link = (selection, ...label) => h("a", { href: url("download", { ...parameters, ...selection }), download: "" }, label);
  const value = (preview, index) => valueBox(preview, "download", { ...parameters, value: index }, ended);
  const file = ({ name, bytes: size }, index) => h("div", { class: "row tight file" },
    h("code", { class: "line" }, are_files_gone ? name : link({ file: index }, name)), h("small", { class: "dim end" }, bytes(size).replace(" ", "\u00a0")));
  const gone = job && side === "output" ? "The submitter has collected these files, so the cluster no longer has them." : "The cluster no longer has these files.";
  return card(side, title,
    problem && h("p", { class: "warn" }, problem, " ", link({}, "Try to download it")),
    values.map(value), more > 0 && dim(`and ${number(more)} more`),
    h("div", { class: "scroll" }, files.map(file)), are_files_gone && dim(gone));
}

export function taskView(place, signal) {
  const { space, queue } = place, parameters = taskParameters(place, place);
  let previews = null, previewed = null, previewedAt = 0;
  // Values can be large, so the page reads them only when the state of the task has changed, or while its files may be collected.
  function readPreviews({ state, ended, job }) {
    const key = `${state} ${ended}`, mayBeCollected = job && previews?.output?.files?.length && !previews.output.are_files_gone;
    if (previewed === key && !(mayBeCollected && performance.now() > previewedAt + COLLECTED_MS)) return;
    if (previewed !== key) previews = null;
    [previewed, previewedAt] = [key, performance.now()];
    const keep = async response => {
      const answer = response.ok ? await response.json() : { input: { problem: await response.text() } };
      if (previewed !== key) return;
      previews = answer;
      document.dispatchEvent(new Event("changed"));
    };
    fetch(url("previews", parameters), { signal }).then(keep).catch(() => previewed = null);
  }
  function render(task) {
    readPreviews(task);
    document.title = `${task.name} · BTS`;
    const { state, verdict, may_change, pending_reasons } = task;
    return [
      h("section", { id: "title" },
        dim(h("a", { href: pathOf({ space, queue }) }, line(`Queue ${queue}`))),
        h("div", { class: "row tight" }, h("h2", {}, taskName(task)), h("b", {}, stateLabel(task)),
          h("span", { class: "end" },
            may_change && ["failed", "cancelled"].includes(state) && action("Retry", "retry", parameters),
            may_change && !isFinished(task) && action("Cancel", "cancel", parameters))),
        pending_reasons.map(text => h("p", { class: "warn pending" }, text))),
      h("div", { class: "columns" },
        h("div", {},
          previews?.output && payload(place, "output", state === "done" ? "Result" : "Output", previews.output, task),
          verdict && votes(verdict),
          messages(task),
          previews?.input && payload(place, "input", "Input", previews.input, task)),
        h("div", {}, details(place, task), times(task), dependencies(place, task))),
    ];
  }
  return live(signal, "task", parameters, render);
}
