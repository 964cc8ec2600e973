// The pieces of which several views are made.
import { element, link, section, soft, table } from "./dom.js";
import { count, duration, rate, time } from "./format.js";

/** @typedef {import("./dom.js").Content} Content
 * @typedef {import("./dom.js").Column} Column
 * @typedef {Record<string, string>} Query
 * @typedef {{total: number, items: any[], stale_seconds?: number}} List
 * @typedef {{volume: string, id?: number}} Charted whose load the charts show; the volume "" stands for all
 * @typedef {(query: Query, overview: any) => Promise<{above: Content, below?: Content, charted?: Charted}>} View
 *   turns answers of the API into the content above and below the charts */

export const pageSize = 50;

/** @type {(kind: string) => (title: string, cell: Column["cell"], sort?: string) => Column} */
const column = (kind) => (title, cell, sort) => ({ title, cell, kind, sort });
export const [word, text, number] = ["", "text", "number"].map(column);

/** @type {(message: string) => Content} */
export const withCommands = (message) => message.split("`").map((part, i) => (i % 2 ? element("code", {}, part) : part));

/** @type {(message: string) => Content} */
export const failure = (message) => message && element("p", { class: "bad" }, withCommands(message));

/** @type {(what?: string) => Content} */
export const unknown = (what = "unknown") => element("span", { class: "unknown" }, what);

/** @type {(part: number, whole: number) => Content} */
export const bar = (part, whole) => whole > 0 && [element("progress", { value: part, max: whole }), ` ${Math.round((100 * part) / whole)} %`];

/** @type {(name: string, bad: boolean) => Content} */
export const state = (name, bad) => (name === "unknown" ? unknown() : element("span", { class: bad ? "bad" : "" }, name));

/** @type {(name: string, look?: string) => Content} */
export const badge = (name, look = name) => element("span", { class: `badge ${look}` }, name);

/** @type {(name: string) => Content} */
export const volumeLink = (name) => link(name, "volume", { volume: name });

/** @type {(title: string, figure: Content, ...notes: Content[]) => Content} */
export const tile = (title, figure, ...notes) =>
  section(title, element("div", { class: "figure", id: title.toLowerCase() }, figure), notes.filter(Boolean).map((n) => soft(n)));

/** @type {(l: Record<string, number>) => Content} */
const loadTiles = (l) => [
  tile("IOPS", count(l.read_iops + l.write_iops), `${count(l.read_iops)} read`, `${count(l.write_iops)} write`),
  tile("Throughput", rate(l.read_bytes_per_second + l.write_bytes_per_second), `${rate(l.read_bytes_per_second)} read`, `${rate(l.write_bytes_per_second)} write`),
  tile("Latency", duration(l.p99_seconds), "99th percentile", `slowest ${duration(l.slowest_seconds)}`),
];

/** @type {(load: Record<string, number> | null, space: Content) => Content} */
export const tiles = (load, space) =>
  element("div", { class: "tiles" }, load ? loadTiles(load) : tile("Load", unknown(), "This gateway does not get the rates of the others."), space);

/** A column for a figure that comes with the rates.
 * @type {typeof number} */
export const loadFigure = (title, cell, sort) => number(title, (row) => (row.load_unknown ? unknown() : cell(row)), sort);

export const loadColumns = [
  text("Volume", (v) => [volumeLink(v.name), v.stalled ? badge("stalled") : v.throttled && badge("throttled")], "name"),
  loadFigure("IOPS", (v) => count(v.read_iops + v.write_iops), "iops"),
  loadFigure("Throughput", (v) => rate(v.read_bytes_per_second + v.write_bytes_per_second), "throughput"),
  loadFigure("p99", (v) => duration(v.p99_seconds), "p99"),
  loadFigure("Queue", (v) => v.queue.toFixed(1), "queue"),
  loadFigure("Clients", (v) => v.clients, "clients"),
];

/** Only a cluster with several pools has this column.
 * @type {(overview: any) => Column[]} */
export const poolColumn = (o) => (o.space.pools ? [word("Pool", (x) => [x.pool ?? "default", x.moving_from && `, moving from ${x.moving_from}`])] : []);

/** @type {(events: object[]) => Content} */
export const eventTable = (events) => table([
  word("Time", (e) => time(e.at)), word("Event", (e) => e.action), text("Subject", (e) => e.subject),
  ...(events.some((/** @type {any} */ e) => e.certificate) ? [word("Certificate", (e) => e.certificate ?? "")] : []),
  word("Who", (e) => e.who), word("From", (e) => e.from), text("Detail", (e) => e.detail),
], events.toReversed(), "There are no such events.");

/** Shows an answer of tryGet, and says if it is missing or old.
 * @type {(answer: any, show: (answer: any) => Content) => Content} */
export function known(answer, show) {
  if (answer instanceof Error) return failure(`This is unknown: ${answer.message}.`);
  const age = answer.stale_seconds;
  return [element("div", { class: age ? "old" : "" }, show(answer)), age > 0 && failure(`This list cannot be renewed, and is ${duration(age)} old.`)];
}

/** Gives the answer of the view "volumes" the form of the other lists.
 * @type {(answer: any) => List | Error} */
export const volumeList = (answer) => (answer instanceof Error ? answer : { total: answer.total, items: answer.volumes });

/** Links to two other addresses of a view, above and below its content. A link without a query keeps its place, greyed out.
 * @type {(view: string, links: [string, Query | false][], content: Content) => Content} */
export function withPager(view, links, content) {
  const pager = () => links.some(([, query]) => query) &&
    element("div", { class: "pager" }, links.map(([name, query]) => (query ? link(name, view, query) : element("span", {}, name))));
  return [pager(), content, pager()];
}

/** A section with one page of a list. The address of the view has the offset of that page as the parameter `by`.
 * @type {(title: string, list: List | Error, at: {view: string, query: Query, by?: string}, show: (items: any[]) => Content) => Content} */
export function pagedSection(title, list, { view, query, by = "offset" }, show) {
  const first = Number(query[by] ?? 0), from = (/** @type {number} */ offset) => ({ ...query, [by]: String(offset) });
  const range = list.items?.length ? ` ${count(first + 1)} to ${count(first + list.items.length)} of ${count(list.total)}` : "";
  return section(title + range, known(list, () => withPager(view, [
    ["Previous page", first > 0 && from(Math.max(first - pageSize, 0))],
    ["Next page", first + pageSize < list.total && from(first + pageSize)],
  ], show(list.items))));
}

/** The parameters with which the API answers one page of a list.
 * @type {(query: Query, by?: string) => Query} */
export const pageQuery = (query, by = "offset") => ({ search: query.search ?? "", offset: query[by] ?? "0", limit: String(pageSize) });
