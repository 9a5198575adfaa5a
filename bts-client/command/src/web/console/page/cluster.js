// The state of the cluster: its health, its replicas, evidence of lies, and the controls of `bts up`.

import { templatePath, templateText } from "./claims.js";
import { $, action, bytes, h, line, notice, number, plural, table, update } from "./common.js";

// The help text and the format of each chart of a replica.
const CHARTS = {
  latency: ["Time until the replica answers", value => `${value.toFixed(1)} ms`],
  lag: ["Difference between its number of tuples and that of the others", number],
  throughput: ["Requests of clients per second", value => `${number(value)}/s`],
  disk: ["Size of its store", bytes],
  memory: ["Resident memory of its process", bytes],
};

const MEANINGS = { in: " to take or claim it", rd: " to read it", "wait-none": " until no such tuple is free or claimed" };

let overview = null, controls = null;

const button = (label, pressed) => action(label, "press", {}, JSON.stringify(pressed));

function sparkline(samples, name) {
  const [help, format] = CHARTS[name], values = samples.map(sample => sample[name]);
  const top = Math.max(1, ...values), width = Math.max(30, values.length);
  const point = (value, index) => `${width - values.length + index + 1},${(20 - value / top * 19).toFixed(1)}`;
  const line = values.map((value, index) => value == null ? "" : `${values[index - 1] == null ? "M" : "L"}${point(value, index)}h0`);
  return [
    h("span", { class: "dim", title: help }, name),
    h("svg", { viewBox: `0 0 ${width} 20`, preserveAspectRatio: "none", "aria-hidden": true }, h("path", { d: line.join("") })),
    h("b", { "data-chart": name }, values.at(-1) == null ? "–" : format(values.at(-1))),
  ];
}

// Returns the text and the color of a replica's state.
function stateOf({ state, data }, process) {
  if (process?.runs === false) return ["stopped", "bad"];
  if (state === "paused") return [state, "warn"];
  if (!["ok", "warning", "catching up", "fetching files"].includes(state)) return [state, "bad"];
  if (process?.lies) return ["told to lie", "bad"];
  if (state === "warning") return [state, "warn"];
  return [data, data === "up to date" ? "good" : "warn"];
}

function replicaCard(replica) {
  const index = controls?.replicas.findIndex(it => it.name === replica.name), process = controls?.replicas[index];
  const [state, tone] = stateOf(replica, process);
  return h("div", { class: `card ${tone === "bad" ? tone : ""}`, id: replica.name },
    h("div", { class: "row" }, h("h3", {}, replica.name), h("span", { class: `state end ${tone}` }, state)),
    h("div", { class: "row" }, h("span", { class: "dim" }, replica.address), replica.lied && h("span", { class: "end bad" }, "caught lying")),
    replica.files && h("div", { class: "row dim" }, replica.files),
    h("div", { class: "charts" }, Object.keys(CHARTS).map(name => sparkline(replica.samples, name))),
    process && h("div", { class: "row" },
      process.runs ? button("Stop", { stop: index }) : button("Start", { start: index }),
      process.lies ? button("Make it honest", { start: index }) : button("Make it lie", { lie: index })),
    process?.failure && h("p", { class: "bad" }, h("code", {}, process.failure)));
}

export function showHealth(text, tone) {
  update($("health"), text);
  $("health").className = tone;
}

// Warns if more replicas are faulty than the cluster tolerates. Returns whether that is so.
function showAlarm({ replicas, answered, quorum, faults, refusal }) {
  function fault({ name, state, data, lied }) {
    if (data == null && state !== "paused") return `${name}: ${state}`;
    if (lied) return `${name}: caught lying`;
    return controls?.replicas.find(it => it.name === name)?.lies && `${name}: told to lie`;
  }
  const faulty = replicas.map(fault).filter(Boolean), isOver = faulty.length > faults && !refusal;
  const effect = answered < quorum ? "Tasks wait, and the queues and tuples below are not current."
    : "Its guarantees do not hold, and the queues and tuples below may be wrong.";
  const remedy = controls ? ["Operators would now repair or replace them. ", button("Restart all replicas as honest ones", "repair")]
    : replicas.some(it => it.lied) && "Operators must replace the replicas that lied.";
  update($("alarm"), refusal, isOver && [
    `${faulty.length} of ${replicas.length} replicas are faulty or unreachable (${faulty.join(", ")}), but the cluster tolerates only ${faults}. ${effect} `, remedy]);
  $("alarm").hidden = !isOver && !refusal;
  document.body.classList.toggle("no-quorum", answered < quorum || !!refusal);
  return isOver;
}

export function showOverview(latest) {
  overview = latest;
  const { replicas, answered, quorum, faults, pause, lastPause, problems, blocked, evidence, client, refusal } = overview;
  const liars = replicas.filter(it => it.lied).map(it => it.name);
  const answer = `${answered} of ${replicas.length} replicas answer` + (liars.length ? `, ${liars.join(" and ")} caught lying` : "")
    + (lastPause ? ` (last pause: ${lastPause})` : "");
  const isOver = showAlarm(overview), isWell = answered === replicas.length && !problems.length && !liars.length;
  if (refusal) showHealth(`The cluster does not serve ${client}.`, "bad");
  else if (pause) showHealth(`Pausing: ${pause}. Operations wait.`, "warn");
  else if (answered < quorum) showHealth(`No quorum: ${answer}, ${quorum} are needed. Operations wait.`, "bad");
  else showHealth(problems.length ? `${answer}, ${plural(problems.length, "problem")}` : answer, isOver ? "bad" : isWell ? "good" : "warn");
  update($("problems"), problems.map(text => h("p", {}, text)));
  $("problems").hidden = !problems.length;
  update($("replicas"), replicas.map(replicaCard));

  const signature = (text, index) => h("div", { class: "dim" }, `signature ${index + 1}: `, h("code", {}, text));
  update($("proofs"), evidence.map(({ text, signatures }) => h("p", {}, text, signatures.map(signature))));
  $("evidence").hidden = !evidence.length;

  const call = ({ operation, template, space, count }) => [
    h("code", {}, `${operation} `), template ? h("a", { href: templatePath(space, template) }, templateText(template)) : "(a long template)",
    count > 1 && ` × ${count}`, h("small", { class: "dim" }, MEANINGS[operation]),
  ];
  update($("blocked"), table([["waits for", "wrap", call], ["space", "narrow", it => line(it.label)], ["client", "narrow", it => line(it.client)]], blocked,
    answered < quorum ? "Unknown." : "None is visible. Only operators see those of other clients."));
  update($("footer"), `You see what ${client} may read. Tuples and authors are checked against a quorum, so ${plural(faults, "faulty replica")} cannot change them.`);
}

function showSearch({ queens, known, boards, expanded, found, finished, wrong, last_count }) {
  const verdict = !finished ? `The known answer is ${known}. Kill workers meanwhile: their claims expire, and other workers continue.`
    : wrong ? `The last search counted ${last_count}, and the known answer is ${known}. ${number(wrong)} of ${number(finished)} were wrong.`
    : `The last search counted ${last_count}, which is the known answer. Searches so far: ${number(finished)}, all exact.`;
  update($("search"), queens > 0 && h("section", { class: "card" },
    h("h2", {}, `In how many ways can ${queens} queens stand on a board of ${queens} by ${queens} squares, so that none attacks another?`),
    h("p", { class: "dim" }, "A tuple ", templateText('("board", "24")'), " has the columns of the queens in the first rows. ",
      "A worker claims a board, and replaces it by the boards with one more queen, in one atomic step."),
    h("svg", { class: "bar", viewBox: `0 0 ${boards} 1`, preserveAspectRatio: "none", "aria-hidden": true }, h("rect", { class: "done", width: expanded, height: 1 })),
    h("p", { class: "row" }, h("b", { "data-figure": "found" }, `${number(expanded)} of ${plural(boards, "board")} expanded, ${plural(found, "solution")} so far`),
      h("span", { id: "verdict", class: `end ${!finished ? "dim" : wrong ? "bad" : "good"}` }, verdict))));
}

export function showControls(latest) {
  controls = latest;
  const { workers, counter: { written, lost, duplicated, error, search } } = controls;
  showSearch(search);
  $("counter").hidden = !workers.length;
  $("counter").textContent = `Demo tasks: written ${number(written)}, lost ${number(lost)}, duplicated ${number(duplicated)}`;
  $("counter").classList.toggle("bad", lost + duplicated > 0);
  if (error) notice(`The demo has stopped: ${error}`);
  const running = workers.filter(it => it.runs).length, lies = workers.some(it => it.lies);
  update($("demo"), !workers.length ? button("Start the demo", "start-demo") : [
    h("span", { class: running < workers.length ? "warn" : "dim" }, `${running} of ${workers.length} workers run`),
    button("Kill a worker", "kill-worker"),
    button(lies ? "Make the worker honest" : "Make a worker lie", { "worker-lies": !lies }),
  ]);
  if (overview) showOverview(overview);
}
