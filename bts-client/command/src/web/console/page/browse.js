// The views of the tuples and of the keys of a space.

import { computation, templatePath, templateText, tupleText } from "./claims.js";
import { bytes, dim, h, line, live, number, pageLinks, searchForm, table, url, valueBox } from "./common.js";

export function tuplesView(place, signal) {
  const { space, query: { search, cursor, state } } = place, worked = h("div", {});
  function tuple({ fields, digest, template }) {
    function field({ value, large }, index) {
      const parameters = { space, search: template, cursor, tuple: digest, value: index };
      return value ? valueBox(value, "field", parameters) : dim(`Large, ${bytes(large)}. `, h("a", { href: url("field", parameters), download: "" }, "Download"));
    }
    return h("details", { "data-key": digest }, h("summary", {}, tupleText(fields)), fields.map(field));
  }
  const mark = ({ claimed_by, is_dead }) =>
    claimed_by ? h("span", { class: "running claimed" }, line(`claimed by ${claimed_by}`)) : is_dead && h("span", { class: "bad" }, "dead letter");
  const columns = [["tuple", "wrap", tuple], ["", "narrow", mark], ["author", "narrow", it => line(it.author)]];
  const link = ({ label, template }) => h("a", { href: templatePath(space, template) }, templateText(label));
  function render({ tuples, next, more = [], suggested = [] }) {
    // Without a search, the page shows the first template that has workers.
    if (suggested[0]?.has_workers && !worked.firstChild) worked.append(computation({ space, query: { search: suggested[0].template } }, signal));
    return [
      suggested.length > 0 && h("p", { class: "row", id: "templates" }, h("span", { class: "dim" }, "Templates"), suggested.map(link)),
      table(columns, tuples, search ? "No tuple matches." : "This space has no tuples besides tasks."),
      more.map(it => dim("More tuples match ", link(it))),
      pageLinks(place, next),
    ];
  }
  if (search) worked.append(computation(place, signal));
  return [worked, h("section", { class: "card", id: "tuples" },
    searchForm(place, { search: 'template, such as ("job", int, _) or ("user/"*, _)' }),
    !(search && state) && live(signal, "tuples", { space, search, cursor }, render, ({ tuples, next }) => search && !next && tuples.length > 0))];
}

export function keysView(place, signal) {
  const { space, query: { search, cursor } } = place;
  const value = it => h("details", { "data-key": it.name }, h("summary", {}, h("code", {}, it.text)), valueBox(it.value, "key", { space, name: it.name }, it.version));
  const columns = [
    ["key", "narrow", it => h("code", {}, line(it.label))], ["value", "wrap", value],
    ["version", "number optional", it => number(it.version)], ["author", "narrow", it => line(it.author)],
  ];
  const render = ({ keys, next }) => [
    table(columns, keys, search ? "No key has this prefix." : ["This space has no keys. Try ", h("code", {}, "bts key set greeting hello")]),
    pageLinks(place, next),
  ];
  return h("section", { class: "card", id: "keys" },
    searchForm(place, { search: "prefix, such as services/" }),
    live(signal, "keys", { space, search, cursor }, render));
}
