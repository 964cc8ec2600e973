// The servers of a cluster.
import { get, tryGet } from "../api.js";
import { section, soft, table } from "../dom.js";
import { bytes, time } from "../format.js";
import { bar, known, number, poolColumn, state, text, word } from "../parts.js";

/** @type {(chunkserver: any) => string} */
function condition(c) {
  if (c.silent && c.state === "unstable") return "down";
  return c.late && c.state !== "unknown" ? "late" : c.state;
}

/** @type {import("../parts.js").View} */
export async function machines(_, o) {
  if (o.backend !== "cluster") {
    const where = o.backend === "curvebs" ? "Curve's own tools show the servers of a CurveBS cluster." : "All volumes are on this machine.";
    return { above: section(o.host, soft(where), bar(o.space.used_bytes, o.space.usable_bytes)) };
  }
  const [cluster, gateways] = await Promise.all([get("cluster"), tryGet("gateways")]);
  const disks = cluster.chunkservers.sort((a, b) => `${a.zone} ${a.machine}`.localeCompare(`${b.zone} ${b.machine}`, "en", { numeric: true }));
  const common = [word("Address", (s) => s.address), word("Version", (s) => s.version)];
  return {
    above: [
      section("Disks by zone", known({ stale_seconds: o.stale_seconds }, () => table([
        word("Zone", (c) => c.zone), word("Machine", (c) => c.host ?? c.machine), word("Disk", (c) => c.id), word("Mount point", (c) => c.disk ?? "–"),
        word("Device", (c) => [c.device ?? "–", c.serial && ` (${c.serial})`]), word("State", (c) => state(condition(c), condition(c) !== "online")),
        word("Fill", (c) => bar(c.used_bytes, c.used_bytes + c.free_bytes)), number("Free", (c) => bytes(c.free_bytes)),
        number("Leaders", (c) => `${c.leaders} of ${c.copysets}`), ...poolColumn(o), ...common,
      ], disks, "No chunkserver has joined."))),
      section("Metadata servers", table([
        word("MDS", (m) => m.id), word("Machine", (m) => m.host ?? "–"), word("State", (m) => state(m.state, m.state === "down")), ...common,
      ], cluster.mds, "")),
      section("Gateways", known(gateways, () => table([
        text("Gateway", (g) => [g.owner, g.owner === o.owner && " (this one)"]), word("Host", (g) => g.host), word("State", (g) => state(g.state, g.state === "down")),
        word("Last heard", (g) => time(g.seen_at)), word("Open volumes", (g) => g.open_volumes), ...common,
      ], gateways, "No gateway has reported."))),
    ],
  };
}
