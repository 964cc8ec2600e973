// The backup targets, each volume's last backup, and the backups of one volume.
import { tryGet } from "../api.js";
import { command } from "../commands.js";
import { element, section, soft, table } from "../dom.js";
import { bytes, count, time } from "../format.js";
import { badge, failure, known, number, pagedSection, pageQuery, text, unknown, volumeLink, volumeList, word } from "../parts.js";
import { protectionOf } from "./protection.js";

/** @typedef {import("../dom.js").Content} Content */

const noTarget = "There is no backup target, and the page lists only the backups in targets.";

/** The name of the restored volume has the time of the backup, so that it differs from that of another backup.
 * @type {(target: string, backup: any) => Content} */
const restoreCommand = (target, b) => command("backup restore", [target, b.name, `${b.volume}-${b.taken_at.replaceAll(/[-:]/g, "")}`]);

/** @type {(listing: any) => Content} */
function summary(l) {
  if (!l.listed_at) return unknown(l.error ? "unknown" : "it has not answered yet");
  const shown = l.total > l.items.length ? `, of which these are the newest ${l.items.length}` : "";
  return `${count(l.total)} ${l.total === 1 ? "backup" : "backups"} as of ${time(l.listed_at)}${shown}`;
}

/** @type {(volume: string, listing: any) => Content} */
const inTarget = (volume, l) => element("div", { class: "card" },
  element("p", {}, element("strong", {}, l.target), ": ", summary(l)),
  failure(l.error),
  l.items.length > 0 && element("div", { class: l.error ? "old" : "" }, table([
    word("Taken", (b) => time(b.taken_at)), number("Data", (b) => bytes(b.data_bytes)), number("Added", (b) => bytes(b.added_bytes)),
    text("To restore it", (b) => (b.unreadable ? [badge("unreadable", "degraded"), ` ${b.name}`] : restoreCommand(l.target, b))),
  ], l.items, "", (b) => b.name)),
  element("p", {}, command("backup list", [l.target, volume])));

/** Shows the answer of the view "backups".
 * @type {(volume: string, listings: any[] | Error) => Content} */
export const backupSection = (volume, listings) =>
  section("Backups under this name", known(listings, () => (listings.length > 0 ? listings.map((l) => inTarget(volume, l)) : soft(noTarget))));

/** @type {import("../parts.js").View} */
export async function backups(query) {
  const [targets, volumes] = await Promise.all([tryGet("backup-targets"), tryGet("volumes", { ...pageQuery(query), sort: "-backup" })]);
  const backUpNow = targets.length > 0 ? [text("To back it up now", (v) => v.state !== "secondary" && command("backup create", [v.name], { to: targets[0].name }))] : [];
  return {
    above: [
      section("Backup targets", known(targets, () => table([
        word("Target", (t) => t.name), text("Place", (t) => [t.url, t.endpoint && ` at ${t.endpoint}`]),
        word("Encrypted", (t) => (t.encrypted ? "yes" : "no")), text("Command", (t) => command("backup list", [t.name])),
      ], targets, noTarget))),
      pagedSection("Last backups of volumes", volumeList(volumes), { view: "backups", query }, (all) => [
        soft("The page of a volume lists its backups, with the commands that restore them."),
        table([
          text("Volume", (v) => volumeLink(v.name)), word("Last backup", (v) => (v.last_backup_at ? time(v.last_backup_at) : "none recorded")),
          word("Protection", protectionOf), ...backUpNow,
        ], all, "There are no such volumes.", (v) => v.id),
      ]),
    ],
  };
}
