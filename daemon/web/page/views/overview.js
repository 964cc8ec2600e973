// The first view: problems, load and space of the whole installation.
import { tryGet } from "../api.js";
import { element, link, section, soft, table } from "../dom.js";
import { bytes, count, time } from "../format.js";
import { badge, bar, eventTable, known, loadColumns, number, tile, tiles, unknown, withCommands, word } from "../parts.js";
import { mirrorCard, needsAttention } from "./mirrors.js";
import { tenantTable } from "./tenants.js";

/** @typedef {import("../dom.js").Content} Content */

/** @type {(subject: Record<string, string>) => string} */
const where = (s) => [["machine", s.machine], ["disk", s.disk], ["device", s.device], ["serial number", s.serial]]
  .filter(([, value]) => value).map((part) => part.join(" ")).join(", ");

/** @type {(p: any) => Content} */
const problem = (p) => element("div", { class: "problem card", "data-kind": p.kind, "data-subject": p.subject.name },
  element("p", {}, badge(p.muted_until ? "muted" : p.severity), " ", element("strong", {}, withCommands(p.what)), p.since && `, since ${time(p.since)}`),
  soft(element("code", {}, `${p.kind} ${p.subject.name}`), where(p.subject) && ` ${where(p.subject)}`, p.muted_until && `, muted until ${time(p.muted_until)}`),
  p.means && soft(withCommands(p.means)), element("p", {}, "What to do: ", withCommands(p.do)));

/** @type {(space: any) => Content} */
function capacity(s) {
  const promised = `${bytes(s.promised_bytes)} promised`;
  if (!s.usable_bytes) return tile("Capacity", unknown(), promised);
  return tile("Capacity", `${Math.round((100 * s.used_bytes) / s.usable_bytes)} % used`, `${bytes(s.used_bytes)} of ${bytes(s.usable_bytes)}`,
    `${promised}, ${s.full_on ? `full on ${s.full_on}` : "no forecast"}`);
}

/** @type {import("../parts.js").View} */
export async function overview(_, o) {
  const [log, mirrors, unprotected] = await Promise.all([tryGet("events", { limit: 5 }), tryGet("mirrors", { limit: 5 }), tryGet("volumes", { unprotected: 1, limit: 1 })]);
  const troubled = mirrors.items?.filter(needsAttention) ?? [];
  return {
    above: [
      o.problems.length > 0 && section("Problems", o.problems.map(problem)),
      troubled.length > 0 && section("Mirrors that need attention", troubled.map(mirrorCard), soft(link("All mirrors", "protection"))),
      o.tenant ? [tiles(o.total), section("Quota", tenantTable(o.space.tenants))] : tiles(o.total, capacity(o.space)),
    ],
    charted: o.tenant ? undefined : { volume: "" },
    below: [
      Boolean(o.space.pools) && section("Pools", table([
        word("Pool", (p) => p.name), word("Fill", (p) => bar(p.used_bytes, p.usable_bytes)), number("Usable", (p) => bytes(p.usable_bytes)),
        number("Promised", (p) => bytes(p.promised_bytes)), number("Replicas", (p) => p.replicas), word("Full on", (p) => p.full_on || "–"),
      ], o.space.pools, "")),
      section("Busiest volumes", table(loadColumns, o.busiest, "No volume has IO.", (v) => v.name)),
      o.warnings.length > 0 && section("Warnings", o.warnings.map((w) => element("p", {}, withCommands(w)))),
      section("Protection", known(unprotected, ({ total }) =>
        element("p", {}, "Volumes with neither a schedule nor a mirror: ", link(`${count(total)} of ${count(o.volumes)}`, "protection")))),
      section("Latest events", known(log, eventTable)),
    ],
  };
}
