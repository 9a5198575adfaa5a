// The view of a computation on tuples: the free, claimed and dead matches of a template.

import { action, bytes, chart, dim, duration, h, line, live, number, pathOf, plural, table } from "./common.js";

// The name and the color of each line of the chart.
const LINES = { waiting: ["free", "waiting"], running: ["claimed", "running"], finished: ["dead", "failed"] };
const SMALL_SEARCH_TUPLES = 1000;

// Each field is isolated, so that right-to-left text cannot reorder the fields.
export function tupleText(fields) {
  const field = ({ text, large }) => large == null ? h("bdi", { dir: "ltr" }, text) : h("i", { class: "dim" }, `a value of ${bytes(large)}`);
  return h("code", { class: "tuple" }, "(", fields.map((it, index) => [index > 0 && ", ", field(it)]), ")");
}

export const templateText = text => h("code", { class: "tuple" }, text.split(/("(?:\\.|[^"\\])*")/).map(part => h("bdi", { dir: "ltr" }, part)));
export const templatePath = (space, search, state) => pathOf({ space, tab: "tuples", query: { search, state } });

// With a `state`, lists only the claims or only the dead letters.
export function computation({ space, query: { search, state } }, signal) {
  function render({ history, claimed, dead, may_change }) {
    const last = history.at(-1), parameters = { space, search };
    const button = (label, path) => it => may_change && it.digest && it.state !== "committing" && action(label, path, { ...parameters, tuple: it.digest });
    const tuple = ["tuple", "wrap", it => tupleText(it.fields)];
    const time = it => it.age != null ? duration(it.age) : it.due_in != null ? `delayed, due in ${duration(it.due_in)}` : it.state;
    const rest = (shown, count) => count > shown.length && dim(`and ${number(count - shown.length)} more`);
    const claims = h("div", { id: "claims" }, h("h3", {}, "Claims"),
      h("div", { class: "scroll" }, table([
        tuple, ["holder", "narrow", it => line(it.holder)], ["held for", "number", time],
        ["deliveries", "number", it => it.deliveries != null && number(it.deliveries)], ["", "", button("Break", "break")],
      ], claimed, last.waiting ? `No worker holds a claim, although ${plural(last.waiting, "tuple")} could be claimed.` : "No tuple is claimed.")),
      rest(claimed, last.running),
      may_change && claimed.length > 0 && h("small", { class: "dim" }, "Break frees a tuple, and discards the work of its holder. A tuple that is delivered too often becomes a dead letter."));
    const letters = h("div", { id: "dead" },
      h("div", { class: "row" }, h("h3", {}, "Dead letters"), may_change && dead.length > 1 && h("span", { class: "end" }, action("Retry all", "retry-dead", parameters))),
      dead.length > 0 && dim("A worker has given up on these tuples. They block nothing, but wait-none will report them as a failure. To go on without them, run ",
        h("code", {}, "bts claims discard"), "."),
      h("div", { class: "scroll" }, table([
        ["tuple", "wrap", it => [tupleText(it.fields), h("pre", { class: "bad" }, it.reason)]],
        ["worker", "narrow", it => line(it.holder)], ["", "", button("Retry", "retry-dead")],
      ], dead, "No worker has given up on a tuple.")),
      rest(dead, last.finished));
    return [
      h("div", { class: "progress" }, chart("Tuples over time", history, LINES), state === "dead" ? letters : claims),
      !state && dead.length > 0 && letters,
    ];
  }
  const tab = ([of, label]) => h("a", { href: templatePath(space, search, of), "aria-current": of === (state ?? "") }, label);
  return h("section", { class: "card", id: "computation" },
    h("div", { class: "row" }, h("h2", {}, templateText(search)),
      h("nav", { class: "tabs end", "aria-label": "states" }, [["", "all"], ["claimed", "claimed"], ["dead", "dead letters"]].map(tab))),
    live(signal, "claims", { space, search }, render, ({ history }) => history.at(-1).waiting <= SMALL_SEARCH_TUPLES));
}
