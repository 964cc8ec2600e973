// The recycle bin.
import { tryGet } from "../api.js";
import { command } from "../commands.js";
import { table } from "../dom.js";
import { bytes, time } from "../format.js";
import { number, pagedSection, pageQuery, text, unknown, volumeLink, word } from "../parts.js";

/** The command goes by the ID, because the bin may have several volumes of one name.
 * @type {(volumes: any[]) => import("../dom.js").Content} */
export const recycledTable = (volumes) => table([
  text("Volume", (v) => (v.name_taken ? v.name : volumeLink(v.name))), number("ID", (v) => v.id), number("Size", (v) => bytes(v.size_bytes)),
  word("Removed", (v) => time(v.recycled_at)), word("By", (v) => v.removed_by || unknown()),
  text("To bring it back", (v) => (v.purged ? "It is purged. Only what its clones read is kept."
    : command("volume recover", v.name_taken ? [v.id, `${v.name}-${v.id}`] : [v.id]))),
], volumes, "The recycle bin has no such volumes.", (v) => v.id);

/** @type {import("../parts.js").View} */
export const recycled = async (query) => ({
  above: pagedSection("Removed volumes", await tryGet("recycled", pageQuery(query)), { view: "recycled", query }, recycledTable),
});
