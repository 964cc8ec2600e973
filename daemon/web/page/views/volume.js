// One volume, or what has become of the last one that had the name.
import { get, tryGet } from "../api.js";
import { command } from "../commands.js";
import { element, link, section, soft, table } from "../dom.js";
import { age, bytes, count, rate, time } from "../format.js";
import { eventTable, known, loadColumns, loadFigure, pageSize, poolColumn, state, text, tile, tiles, unknown, volumeLink, word } from "../parts.js";
import { backupSection } from "./backups.js";
import { mirrorCard } from "./mirrors.js";
import { protectCommand, scheduleTable } from "./protection.js";
import { recycledTable } from "./recycled.js";

/** @typedef {import("../dom.js").Content} Content */

const backupsShown = 10;

/** @type {(volume: any, overview: any) => Content} */
function facts(v, o) {
  const limits = [v.iops && `${count(v.iops)} IOPS`, v.bps && rate(v.bps)].filter(Boolean).join(", ");
  return element("section", {}, table([
    loadColumns[0], word("State", () => v.state), word("Size", () => bytes(v.size_bytes)), loadFigure("Clients", () => v.clients), text("Owner", () => v.owner || "–"),
    word("Limits", () => limits || "–"), word("Clone of", () => v.source ?? "–"), word("Created", () => time(v.created_at)),
    word("Last backup", () => time(v.last_backup_at)), ...poolColumn(o),
  ], [v], ""));
}

/** @type {(volume: any) => Content} */
const usedTile = (v) => (v.allocated_bytes === undefined
  ? tile("Used", unknown(), "not measured yet")
  : tile("Used", bytes(v.allocated_bytes), `of ${bytes(v.size_bytes)}${v.snapshots > 0 ? ", with its snapshots" : ""}`, `measured ${age(v.allocated_age_seconds)} ago`));

/** @type {(clients: import("../parts.js").List & {unseen: string}) => Content} */
const clientList = ({ items, total, unseen }) => [
  table([
    text("Uses", (c) => c.volume), word("Kind", (c) => c.kind), text("Client", (c) => c.client || "–"),
    word("State", (c) => state(c.state, ["outdated", "ended"].includes(c.state))), text("Gateway", (c) => c.gateway),
    text("Command", (c) => command("volume clients", [c.volume])),
  ], items, "No client is attached to it, or to one of its snapshots."),
  total > items.length && soft(`These are the first ${items.length} of ${count(total)}.`),
  unseen && soft(`Note: ${unseen}.`),
];

/** @type {(volume: any, targets: any[] | Error, overview: any) => Content} */
function scheduleList(v, targets, o) {
  if (!v.schedules) return unknown();
  if (v.schedules.length > 0) return scheduleTable(v.schedules);
  return element("p", {}, v.mirror ? "It has no schedule. " : "It is unprotected, with neither a schedule nor a mirror. ",
    v.state !== "secondary" && protectCommand(v.name, targets, o));
}

/** @type {(name: string, log: any[] | Error) => Content} */
const eventSection = (name, log) => section("Events", known(log, () => [
  eventTable(log.slice(-pageSize)),
  log.length > pageSize && soft(link("Older events", "events", { volume: name, before: log.at(-pageSize).id })),
]));

/** Says where the last volume of a name has gone, by its events.
 * @type {(log: any[]) => Content} */
function fate(log) {
  const last = log.findLast((e) => ["volume rm", "volume purge", "volume rename", "volume recover"].includes(e.action));
  const removal = log.findLast((e) => e.action === "volume rm"), by = (/** @type {any} */ e) => `by ${e.who} at ${time(e.at)}`;
  switch (last?.action) {
    case "volume rename":
      return [`It was renamed ${by(last)}, to `, volumeLink(last.detail.replace(/^new name \/?/, "")), "."];
    case "volume recover":
      return [`It was brought back ${by(last)}, as `, volumeLink(last.subject), "."];
    case "volume rm":
      return `It was removed ${by(last)}${last.detail === "purge" ? ", and cannot be recovered" : ""}.`;
    case "volume purge":
      return [removal && `It was removed ${by(removal)}. `, `Its time in the recycle bin ended at ${time(last.at)}.`];
    default:
      return "There is no such volume.";
  }
}

/** @type {import("../parts.js").View} */
export async function volume(query, o) {
  const name = (query.volume ?? "").replace(/^\//, "").split("@")[0];
  if (name === "") return { above: section("Volume", soft("The address names no volume.")) };
  const of = { volume: name }, [v] = (await get("volumes", of)).volumes;
  const needsBin = !v || o.backend !== "curvebs"; // CurveBS lists its recycle bin only for its root user.
  const [snapshots, clients, bin, log, listings, targets] = await Promise.all([
    tryGet("snapshots", of), tryGet("clients", of), needsBin && tryGet("recycled", of),
    tryGet("events", { ...of, limit: pageSize + 1 }), tryGet("backups", { ...of, limit: backupsShown }), tryGet("backup-targets"),
  ]);
  if (!v) {
    return {
      above: [
        section(name, element("p", {}, fate(log instanceof Error ? [] : log))),
        bin.total !== 0 && section("In the recycle bin", known(bin, () => recycledTable(bin.items))),
        backupSection(name, listings), eventSection(name, log),
      ],
    };
  }
  return {
    above: [facts(v, o), v.mirror && section("Mirror", mirrorCard(v.mirror)), tiles(v.load_unknown ? null : v.load, usedTile(v))],
    charted: v.load_unknown ? undefined : { volume: name, id: v.id },
    below: [
      section("Clients", known(clients, clientList)),
      section("Schedules", scheduleList(v, targets, o)),
      backupSection(name, listings),
      section("Snapshots", known(snapshots, () =>
        table([text("Name", (s) => s.name), word("Created", (s) => time(s.created_at))], snapshots.toReversed(), "It has no snapshots."))),
      bin.total > 0 && section("Earlier volumes of this name, in the recycle bin", known(bin, () => recycledTable(bin.items))),
      eventSection(name, log),
    ],
  };
}
