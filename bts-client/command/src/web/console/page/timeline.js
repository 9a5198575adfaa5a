// A Gantt chart of the latest tasks of a queue, with one row for each worker.

import { clock, dim, duration, h, number, plural } from "./common.js";
import { taskPath, toneOf } from "./task.js";

// Each worker has this many bars at most, in up to this many lanes.
const BARS_MAX = 200, LANES_MAX = 16, WORKERS_MAX = 50;
// A worker is marked as slow if its tasks take this many times as long as those of the other workers.
const SLOW_FACTOR = 2;

const median = values => values.toSorted((one, other) => one - other)[Math.floor((values.length - 1) / 2)];

// Merges the latest tasks into `known`. Submitters often remove a task as soon as it is done, so the bar of a vanished task stays.
export function mergeBars(known, { recent, now }) {
  for (const bar of known.values()) if (bar.state === "running") bar.state = "gone";
  for (const task of recent.filter(it => it.started != null && it.worker && !it.verdict)) {
    known.set(`${task.submitter}/${task.id} ${task.attempts}`, { ...task, until: task.ended ?? now });
  }
  const latestFirst = [...known].sort(([, one], [, other]) => other.until - one.until);
  for (const own of Map.groupBy(latestFirst, ([, bar]) => bar.worker).values()) for (const [key] of own.slice(BARS_MAX)) known.delete(key);
  return [...known.values()].sort((one, other) => one.started - other.started);
}

// A worker reports the end of a task a little late, so the bars of one slot may overlap.
function lanes(place, { bars, slots = LANES_MAX }, from, span) {
  const ends = [], percent = seconds => `${(seconds / span * 100).toFixed(2)}%`;
  const placed = bars.map(bar => {
    const free = ends.findIndex(end => end <= bar.started + span / BARS_MAX);
    const lane = free >= 0 ? free : ends.length < Math.min(slots, LANES_MAX) ? ends.length : ends.indexOf(Math.min(...ends));
    ends[lane] = bar.until;
    return { bar, lane };
  });
  const height = Math.max(3, Math.floor(22 / Math.max(1, ends.length)));
  function draw({ bar, lane }) {
    const start = Math.max(from, bar.started), isGone = bar.state === "gone";
    const label = `${bar.name}\n${isGone ? "no longer running" : bar.state}, ${duration(bar.until - bar.started)}`;
    return h("svg:a", { href: taskPath(place, bar), class: isGone ? "dim" : toneOf(bar) }, h("svg:title", {}, label),
      h("rect", { x: percent(start - from), width: percent(Math.max(bar.until - start, span / BARS_MAX / 2)), y: lane * height, height }));
  }
  return h("svg", { height: height * Math.max(1, ends.length), "data-lanes": ends.length }, placed.map(draw));
}

// Returns how long the tasks of a worker take: the median, or the age of a running task that has already taken much longer.
function paceOf(bars) {
  const seconds = state => bars.filter(bar => bar.state === state).map(bar => (bar.until - bar.started) / bar.inputs);
  const usual = median(seconds("done")) ?? median(seconds("gone")), longest = Math.max(0, ...seconds("running"));
  return longest > SLOW_FACTOR * (usual ?? 0) ? { seconds: longest, isRunning: true } : { seconds: usual };
}

// The slowest workers come first.
export function timeline(place, queue, all, isFinished) {
  const last = all.length && isFinished ? Math.max(...all.map(bar => bar.until)) : queue.now;
  // Old failures, and the tasks of workers that have left, must not compress the recent tasks.
  const present = new Set(queue.worker_list.map(worker => worker.name));
  const regular = all.filter(bar => present.has(bar.worker) && !["failed", "scheduled"].includes(bar.state));
  const from = Math.min(last - 1, ...(regular.length ? regular : all).map(bar => bar.started));
  const bars = Map.groupBy(all.filter(bar => bar.until >= from), bar => bar.worker);
  const workers = [...new Set([...bars.keys(), ...present])].sort().map(name => {
    const own = bars.get(name) ?? [];
    return { ...queue.worker_list.find(worker => worker.name === name), name, bars: own, ...paceOf(own) };
  });
  for (const worker of workers) {
    const others = workers.filter(other => other !== worker && other.seconds != null);
    worker.isSlow = worker.seconds > SLOW_FACTOR * median(others.map(other => other.seconds));
  }
  workers.sort((one, other) => (other.isSlow ? other.seconds : 0) - (one.isSlow ? one.seconds : 0));
  function row(worker) {
    const { name, seconds, isRunning, isSlow, slots, finished, failed } = worker;
    const pace = seconds == null ? worker.bars.length ? "–" : "idle" : `${duration(seconds)}${isRunning ? " so far" : ""}`;
    return [
      h("span", { class: `line worker ${isSlow ? "warn" : ""}`, title: slots == null ? "has left" : plural(slots, "slot") }, name),
      lanes(place, worker, from, last - from),
      h("span", { class: `number ${isSlow ? "warn slow" : ""}` }, isSlow && "slow: ", pace),
      h("span", { class: "number" }, finished == null ? "left" : number(finished), failed > 0 && h("span", { class: "bad optional" }, ` · ${plural(failed, "failed attempt")}`)),
    ];
  }
  const head = text => h("span", { class: "dim number" }, text);
  return h("div", { id: "timeline" }, h("h3", {}, "Workers and their latest tasks"),
    !workers.length ? dim("No worker serves this queue. Start one with ", h("code", {}, "bts tasks work QUEUE -- PROGRAM"), ".")
      : h("div", { class: "timeline scroll" },
        h("span", {}), h("div", { class: "axis" }, h("span", {}, clock(from)), h("span", { class: "optional" }, clock(last))), head("median"), head("done"),
        workers.slice(0, WORKERS_MAX).map(row)),
    workers.length > WORKERS_MAX && dim(`and ${plural(workers.length - WORKERS_MAX, "more worker")}`));
}
