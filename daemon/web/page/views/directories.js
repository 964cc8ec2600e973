// The totals of each directory.
import { get } from "../api.js";
import { command } from "../commands.js";
import { link, soft, table } from "../dom.js";
import { age, bytes, count, rate } from "../format.js";
import { loadFigure, number, pagedSection, pageQuery, text, unknown } from "../parts.js";

/** @type {(directory: any) => import("../dom.js").Content} */
function used(d) {
  if (d.measured === d.volumes) return bytes(d.allocated_bytes);
  return unknown(d.measured > 0 ? `${bytes(d.allocated_bytes)} in ${count(d.measured)} measured so far` : "unknown");
}

/** @type {import("../parts.js").View} */
export async function directories(query) {
  const list = await get("directories", pageQuery(query));
  return {
    above: pagedSection("Directories", list, { view: "directories", query }, (all) => [
      table([
        text("Directory", (d) => link(d.name ? `${d.name}/` : "all volumes", "volumes", { directory: d.name })), number("Volumes", (d) => count(d.volumes)),
        number("Size", (d) => bytes(d.size_bytes)), number("Used", used), number("Snapshots", (d) => count(d.snapshots)),
        loadFigure("IOPS", (d) => count(d.iops)), loadFigure("Throughput", (d) => rate(d.bytes_per_second)),
        number("Unprotected", (d) => (d.unprotected === null ? unknown() : count(d.unprotected))),
        text("Command", (d) => command("volume list", d.name ? [d.name] : [])),
      ], all, "There are no such directories.", (d) => d.name),
      soft("Each total includes the directories below. ",
        all.some((d) => d.measured > 0) && `Used was measured up to ${age(Math.max(...all.map((d) => d.allocated_age_seconds)))} ago.`),
    ]),
  };
}
