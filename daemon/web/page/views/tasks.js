// The long work of gateways and chunkservers.
import { get } from "../api.js";
import { section, table } from "../dom.js";
import { bytes, duration, time } from "../format.js";
import { bar, number, pagedSection, pageSize, state, text, word } from "../parts.js";

/** @type {import("../parts.js").View} */
export async function tasks(query, o) {
  const [all, cluster] = await Promise.all([get("tasks"), o.backend === "cluster" && get("cluster")]);
  const first = Number(query.offset ?? 0);
  const items = all.reverse().sort((a, b) => (b.state === "running") - (a.state === "running")).slice(first, first + pageSize);
  return {
    above: [
      cluster && section("Repairs and moves", table([
        word("Copyset", (c) => c.id), word("Replicas", (c) => c.replicas.map((r) => `${r.id} ${r.state}`).join(", ")), text("Reason", (c) => c.move_reason),
        number("To copy", (c) => bytes(c.left_bytes)), number("Time left", (c) => duration(c.ready_seconds)),
      ], cluster.copysets.filter((c) => c.move_reason || c.left_bytes || c.ready_seconds), "No replica is being copied.")),
      pagedSection("Tasks", { total: all.length, items, stale_seconds: o.stale_seconds }, { view: "tasks", query }, () => table([
        word("Started", (t) => time(t.created_at)), word("Kind", (t) => t.kind), text("Subject", (t) => t.subject),
        word("State", (t) => state(t.stopping ? "stopping" : t.state, t.error !== "")), word("Progress", (t) => bar(t.position_bytes, t.total_bytes)),
        number("Time left", (t) => duration(t.seconds_left)), text("Error", (t) => t.error),
      ], items, "There are no tasks.")),
    ],
  };
}
