// The list of volumes.
import { get } from "../api.js";
import { link, soft, table } from "../dom.js";
import { age, bytes, time } from "../format.js";
import { failure, loadColumns, number, pagedSection, pageQuery, text, unknown, volumeList, word } from "../parts.js";
import { protectionOf } from "./protection.js";

/** @type {import("../parts.js").View} */
export async function volumes(query) {
  const { search = "", directory = "", sort = "-queue" } = query;
  const list = volumeList(await get("volumes", { ...pageQuery(query), directory, sort }));
  const sortable = [
    ...loadColumns, number("Size", (v) => bytes(v.size_bytes), "size"),
    number("Used", (v) => (v.allocated_bytes === undefined ? unknown() : bytes(v.allocated_bytes)), "used"),
    number("Snapshots", (v) => v.snapshots, "snapshots"), word("Last backup", (v) => time(v.last_backup_at), "backup"),
  ].map((c) => {
    const order = sort === c.sort ? "ascending" : sort === `-${c.sort}` ? "descending" : "none";
    const ascend = order === "descending" || (order === "none" && c.sort === "name");
    return { ...c, order, title: link(c.title, "volumes", { search, directory, sort: (ascend ? "" : "-") + c.sort }) };
  });
  const columns = [...sortable, text("Protection", (v) => [protectionOf(v), failure(v.mirror?.error)])];
  const ages = list.items.flatMap((v) => v.allocated_age_seconds ?? []);
  return {
    above: pagedSection(directory ? `Volumes in ${directory}/,` : "Volumes", list, { view: "volumes", query }, (all) => [
      table(columns, all.map((v) => ({ ...v, ...v.load })), "There are no such volumes.", (v) => v.id),
      ages.length > 0 && soft(`Used includes snapshots, and was measured up to ${age(Math.max(...ages))} ago.`),
    ]),
  };
}
