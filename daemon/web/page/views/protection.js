// What keeps making copies of the volumes, and the volumes for which nothing does.
import { tryGet } from "../api.js";
import { command } from "../commands.js";
import { soft, table } from "../dom.js";
import { bytes, duration, time } from "../format.js";
import { badge, failure, number, pagedSection, pageQuery, text, unknown, volumeLink, volumeList, word } from "../parts.js";
import { mirrorBadge, mirrorCard } from "./mirrors.js";

/** @typedef {import("../dom.js").Content} Content */

/** Says in a few words what protects a volume.
 * @type {(volume: any) => Content} */
export function protectionOf(v) {
  const all = (v.schedules ?? []).map((s) => [s.target ? `backups to ${s.target}` : "snapshots", s.error && badge("failing", "degraded")]);
  if (v.mirror) all.unshift([`${v.mirror.role} `, mirrorBadge(v.mirror)]);
  if (all.length === 0) return v.schedules ? "none" : unknown();
  return all.map((one, i) => [i > 0 && ", ", one]);
}

/** Suggests daily backups to the first target, or else daily snapshots where every gateway can make them.
 * @type {(volume: string, targets: {name: string}[] | Error, overview: any) => Content} */
export function protectCommand(volume, targets, o) {
  const daily = { every: "24h", "keep-daily": "7" };
  if (o.backend === "memory") return "Volumes in memory have no schedules.";
  if (targets.length > 0) return command("volume schedule set", [volume], { ...daily, to: targets[0].name });
  return o.backend === "curvebs" ? "Add a backup target first." : command("volume schedule set", [volume], daily);
}

/** @type {(schedules: any[]) => Content} */
export const scheduleTable = (schedules) => table([
  text("Volume", (s) => [volumeLink(s.volume), s.error && badge("failing", "degraded"), failure(s.error)]),
  word("Makes", (s) => (s.target ? `backups to ${s.target}` : "snapshots")), word("Every", (s) => duration(s.every_seconds)),
  word("Keeps", (s) => ["last", "daily", "weekly"].filter((rule) => s[`keep_${rule}`]).map((rule) => `${s[`keep_${rule}`]} ${rule}`).join(", ")),
  word("Next turn", (s) => (s.paused ? "paused at a secondary" : time(s.next_at))), text("Command", (s) => command("volume schedule list", [s.volume])),
], schedules, "There are no such schedules.", (s) => `${s.volume_id} ${s.target}`);

/** @type {import("../parts.js").View} */
export async function protection(query, o) {
  const at = (/** @type {string} */ by) => ({ view: "protection", query, by });
  const [mirrors, schedules, unprotected, targets] = await Promise.all([
    tryGet("mirrors", pageQuery(query, "mirror_offset")), tryGet("schedules", pageQuery(query, "schedule_offset")),
    tryGet("volumes", { ...pageQuery(query), unprotected: 1 }), tryGet("backup-targets"),
  ]);
  return {
    above: [
      pagedSection("Mirrors", mirrors, at("mirror_offset"), (all) => (all.length > 0 ? all.map(mirrorCard) : soft("There are no such mirrors."))),
      pagedSection("Unprotected volumes", volumeList(unprotected), at("offset"), (all) => [
        all.length > 0 && soft("These have neither a schedule nor a mirror."),
        table([
          text("Volume", (v) => volumeLink(v.name)), number("Size", (v) => bytes(v.size_bytes)), number("Snapshots", (v) => v.snapshots),
          word("Last backup", (v) => time(v.last_backup_at)), text("To protect it", (v) => protectCommand(v.name, targets, o)),
        ], all, "There are no such volumes.", (v) => v.id),
      ]),
      pagedSection("Schedules", schedules, at("schedule_offset"), scheduleTable),
    ],
  };
}
