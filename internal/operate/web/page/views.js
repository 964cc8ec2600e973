// Each view turns answers of the API into the content above and below the charts.
import { element, link, section, soft, table } from "./dom.js";
import { bytes, count, duration, rate, time } from "./format.js";

/** @typedef {import("./dom.js").Content} Content
 * @typedef {import("./dom.js").Column} Column
 * @typedef {(name: string, query?: object) => Promise<any>} Get
 * @typedef {(get: Get, query: Record<string, string>, overview: any) => Promise<{above: Content, below?: Content, chartsOf?: string}>} View */

const pageSize = 50;

/** @type {(kind: string) => (title: string, cell: Column["cell"], sort?: string) => Column} */
const column = (kind) => (title, cell, sort) => ({ title, cell, kind, sort });
const [word, text, number] = ["", "text", "number"].map(column);

/** @type {(message: string) => Content} */
const withCommands = (message) => message.split("`").map((part, i) => (i % 2 ? element("code", {}, part) : part));

/** @type {(part: number, whole: number) => Content} */
const bar = (part, whole) => whole > 0 && [element("progress", { value: part, max: whole }), ` ${Math.round((100 * part) / whole)} %`];

/** @type {(name: string, bad: boolean) => Content} */
const state = (name, bad) => element("span", { class: bad ? "bad" : "" }, name);

/** @type {(title: string, figure: string, ...notes: Content[]) => Content} */
const tile = (title, figure, ...notes) => section(title, element("div", { class: "figure", id: title.toLowerCase() }, figure), notes.map((n) => soft(n)));

/** @type {(l: Record<string, number>, space: Content) => Content} */
const tiles = (l, space) => element("div", { class: "tiles" },
  tile("IOPS", count(l.read_iops + l.write_iops), `${count(l.read_iops)} read`, `${count(l.write_iops)} write`),
  tile("Throughput", rate(l.read_bytes_per_second + l.write_bytes_per_second), `${rate(l.read_bytes_per_second)} read`, `${rate(l.write_bytes_per_second)} write`),
  tile("Latency", duration(l.p99_seconds), "99th percentile", `slowest ${duration(l.slowest_seconds)}`), space);

/** @type {(name: string) => Content} */
const badge = (name) => element("span", { class: `badge ${name}` }, name);

/** @type {(subject: Record<string, string>) => string} */
const where = (s) => [["machine", s.machine], ["disk", s.disk], ["device", s.device], ["serial number", s.serial]]
  .filter(([, value]) => value).map((part) => part.join(" ")).join(", ");

/** @type {(p: any) => Content} */
const problem = (p) => element("div", { class: "problem", "data-kind": p.kind, "data-subject": p.subject.name },
  element("p", {}, badge(p.muted_until ? "muted" : p.severity), " ", element("strong", {}, withCommands(p.what)), p.since && `, since ${time(p.since)}`),
  soft(element("code", {}, `${p.kind} ${p.subject.name}`), where(p.subject) && ` ${where(p.subject)}`, p.muted_until && `, muted until ${time(p.muted_until)}`),
  p.means && soft(withCommands(p.means)), element("p", {}, "What to do: ", withCommands(p.do)));

const loadColumns = [
  text("Volume", (v) => [link(v.name, "volume", { volume: v.name }), v.stalled ? badge("stalled") : v.throttled && badge("throttled")], "name"),
  number("IOPS", (v) => count(v.read_iops + v.write_iops), "iops"),
  number("Throughput", (v) => rate(v.read_bytes_per_second + v.write_bytes_per_second), "throughput"),
  number("p99", (v) => duration(v.p99_seconds), "p99"),
  number("Queue", (v) => v.queue.toFixed(1), "queue"),
  number("Clients", (v) => v.clients, "clients"),
];

/** @type {(title: string, list: object[]) => Content} */
const eventList = (title, list) => section(title, table([
  word("Time", (e) => time(e.at)), word("Event", (e) => e.action), text("Subject", (e) => e.subject),
  word("Who", (e) => e.who), word("From", (e) => e.from), text("Detail", (e) => e.detail),
], list.reverse(), "There are no such events."));

/** Only a cluster with several pools has this column.
 * @type {(overview: object) => object[]} */
const poolColumn = (o) => (o.space.pools ? [word("Pool", (x) => [x.pool ?? "default", x.moving_from && `, moving from ${x.moving_from}`])] : []);

/** @type {View} */
async function overview(get, _, o) {
  const s = o.space, promised = `${bytes(s.promised_bytes)} promised`;
  const space = s.usable_bytes
    ? tile("Capacity", `${Math.round((100 * s.used_bytes) / s.usable_bytes)} % used`, `${bytes(s.used_bytes)} of ${bytes(s.usable_bytes)}`,
      `${promised}, ${s.full_on ? `full on ${s.full_on}` : "no forecast"}`)
    : tile("Capacity", "unknown", promised);
  return {
    above: [o.problems.length > 0 && section("Problems", o.problems.map(problem)), tiles(o.total, space)],
    chartsOf: "",
    below: [
      Boolean(s.pools) && section("Pools", table([
        word("Pool", (p) => p.name), word("Fill", (p) => bar(p.used_bytes, p.usable_bytes)), number("Usable", (p) => bytes(p.usable_bytes)),
        number("Promised", (p) => bytes(p.promised_bytes)), number("Replicas", (p) => p.replicas), word("Full on", (p) => p.full_on || "–"),
      ], s.pools, "")),
      section("Busiest volumes", table(loadColumns, o.busiest, "No volume has IO.")),
      o.warnings.length > 0 && section("Warnings", o.warnings.map((w) => element("p", {}, withCommands(w)))),
      eventList("Latest events", await get("events", { limit: 5 }).catch(() => [])),
    ],
  };
}

/**
 * The column of mirrors is shown only if one of the volumes has one.
 * @param {{mirror?: object}[]} all
 */
const mirrorColumn = (all) => (all.some((v) => v.mirror)
  ? [word("Mirror", ({ mirror: m }) => (m ? `${m.role}, ${m.state}${m.lag_seconds === undefined ? "" : `, lag ${count(m.lag_seconds)} s`}` : "–"))]
  : []);

/** @type {View} */
async function volumes(get, { search = "", sort = "-queue", offset = "0" }) {
  const page = await get("volumes", { search, sort, offset, limit: pageSize }), first = Number(offset);
  const columns = [
    ...loadColumns, number("Size", (v) => bytes(v.size_bytes), "size"), number("Used", (v) => bytes(v.allocated_bytes), "used"),
    number("Snapshots", (v) => v.snapshots, "snapshots"), word("Last backup", (v) => time(v.last_backup_at), "backup"),
  ].map((c) => {
    const order = sort === c.sort ? "ascending" : sort === `-${c.sort}` ? "descending" : "none";
    const ascend = order === "descending" || (order === "none" && c.sort === "name");
    return { ...c, order, title: link(c.title, "volumes", { search, sort: (ascend ? "" : "-") + c.sort }) };
  });
  return {
    above: section(`Volumes ${page.total ? `${count(first + 1)} to ${count(first + page.volumes.length)} of ${count(page.total)}` : ""}`,
      table([...columns, ...mirrorColumn(page.volumes)], page.volumes.map((v) => ({ ...v, ...v.load })), "There are no such volumes."),
      element("div", { class: "pager" },
        first + pageSize < page.total && link("Next page", "volumes", { search, sort, offset: first + pageSize }),
        first > 0 && link("Previous page", "volumes", { search, sort, offset: Math.max(first - pageSize, 0) }))),
  };
}

/** @type {View} */
async function volume(get, query, o) {
  const name = (query.volume ?? "").split("@")[0];
  const [{ volumes: [v] }, snapshots, log] = await Promise.all(["volumes", "snapshots", "events"].map((view) => get(view, { volume: name })));
  if (v?.name !== name) return { above: section(name, soft("There is no such volume.")) };
  const limits = [v.iops && `${count(v.iops)} IOPS`, v.bps && rate(v.bps)].filter(Boolean).join(", ");
  return {
    above: [
      element("section", {}, table([
        loadColumns[0], word("State", () => v.state), word("Clients", () => v.clients), text("Owner", () => v.owner || "–"),
        word("Limits", () => limits || "–"), word("Clone of", () => v.source ?? "–"), word("Created", () => time(v.created_at)),
        word("Last backup", () => time(v.last_backup_at)), ...poolColumn(o), ...mirrorColumn([v]),
      ], [v], "")),
      tiles(v.load, tile("Used", bytes(v.allocated_bytes), `of ${bytes(v.size_bytes)}`)),
    ],
    chartsOf: name,
    below: [
      section("Snapshots", table([text("Name", (s) => s.name), word("Created", (s) => time(s.created_at))], snapshots.reverse(), "It has no snapshots.")),
      eventList("Events", log),
    ],
  };
}

/** @type {View} */
async function machines(get, _, o) {
  if (o.backend !== "cluster") {
    const where = o.backend === "curvebs" ? "Curve's own tools show the servers of a CurveBS cluster." : "All volumes are on this machine.";
    return { above: section(o.host, soft(where), bar(o.space.used_bytes, o.space.usable_bytes)) };
  }
  const [cluster, gateways] = await Promise.all([get("cluster"), get("gateways")]);
  const disks = cluster.chunkservers.sort((a, b) => `${a.zone} ${a.machine}`.localeCompare(`${b.zone} ${b.machine}`, "en", { numeric: true }));
  const common = [word("Address", (s) => s.address), word("Version", (s) => s.version)];
  return {
    above: [
      section("Disks by zone", table([
        word("Zone", (c) => c.zone), word("Machine", (c) => c.host ?? c.machine), word("Disk", (c) => c.id), word("Mount point", (c) => c.disk ?? "–"),
        word("Device", (c) => [c.device ?? "–", c.serial && ` (${c.serial})`]),
        word("State", (c) => state(c.silent && c.state === "unstable" ? "down" : c.late ? "late" : c.state, c.late || c.state !== "online")),
        word("Fill", (c) => bar(c.used_bytes, c.used_bytes + c.free_bytes)), number("Free", (c) => bytes(c.free_bytes)),
        number("Leaders", (c) => `${c.leaders} of ${c.copysets}`), ...poolColumn(o), ...common,
      ], disks, "No chunkserver has joined.")),
      section("Metadata servers", table([
        word("MDS", (m) => m.id), word("Machine", (m) => m.host ?? "–"), word("State", (m) => state(m.state, m.state === "down")), ...common,
      ], cluster.mds, "")),
      section("Gateways", table([
        word("Host", (g) => g.host), word("State", (g) => state(g.state, g.state === "down")), word("Open volumes", (g) => g.open_volumes), ...common,
      ], gateways, "No gateway has reported.")),
    ],
  };
}

/** @type {View} */
async function tasks(get, _, o) {
  const [list, cluster] = await Promise.all([get("tasks"), o.backend === "cluster" && get("cluster")]);
  return {
    above: [
      cluster && section("Repairs and moves", table([
        word("Copyset", (c) => c.id), word("Replicas", (c) => c.replicas.map((r) => `${r.id} ${r.state}`).join(", ")), text("Reason", (c) => c.move_reason),
        number("To copy", (c) => bytes(c.left_bytes)), number("Time left", (c) => duration(c.ready_seconds)),
      ], cluster.copysets.filter((c) => c.move_reason || c.left_bytes || c.ready_seconds), "No replica is being copied.")),
      section("Tasks", table([
        word("Started", (t) => time(t.created_at)), word("Kind", (t) => t.kind), text("Subject", (t) => t.subject),
        word("State", (t) => state(t.stopping ? "stopping" : t.state, t.error !== "")), word("Progress", (t) => bar(t.position_bytes, t.total_bytes)),
        number("Time left", (t) => duration(t.seconds_left)), text("Error", (t) => t.error),
      ], list.reverse().sort((a, b) => (b.state === "running") - (a.state === "running")).slice(0, 200), "There are no tasks.")),
    ],
  };
}

/** @type {View} */
const events = async (get, { search = "" }) => ({ above: eventList("Latest events", await get("events", { search, limit: 200 })) });

export const views = new Map(Object.entries({ overview, volumes, volume, machines, tasks, events }));
