// The quota and the use of each tenant. A tenant sees only its own.
import { get } from "../api.js";
import { link, section, soft, table } from "../dom.js";
import { bytes, count, time } from "../format.js";
import { number, text, unknown, word } from "../parts.js";

/** @type {(has: number, limit: number, format: (n: number) => string) => string} */
const share = (has, limit, format) => (limit ? `${format(has)} of ${format(limit)}` : format(has));

/** @type {(tenants: any[]) => import("../dom.js").Content} */
export const tenantTable = (tenants) => table([
  text("Tenant", (t) => (t.name ? link(t.name, "volumes", { directory: t.name }) : "all other volumes")),
  number("Promised", (t) => share(t.promised_bytes, t.quota_bytes, bytes)), number("Volumes", (t) => share(t.volumes, t.max_volumes, count)),
  number("Snapshots", (t) => share(t.snapshots, t.max_snapshots, count)),
  number("Used", (t) => (t.measured_at ? bytes(t.used_bytes) : unknown())), number("In the recycle bin", (t) => (t.measured_at ? bytes(t.recycled_bytes) : unknown())),
  word("Measured", (t) => time(t.measured_at)),
], tenants, "There are no tenants.", (t) => t.name);

/** @type {import("../parts.js").View} */
export async function tenants() {
  return { above: section("Tenants", tenantTable(await get("tenants")), soft("Promised and Volumes include the recycle bin.")) };
}
