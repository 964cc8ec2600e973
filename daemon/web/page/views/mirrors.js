// How a mirror looks, in every view that shows one.
import { command } from "../commands.js";
import { element, soft } from "../dom.js";
import { age, bytes, duration, rate, time } from "../format.js";
import { badge, failure, volumeLink } from "../parts.js";

/** @typedef {import("../dom.js").Content} Content */

/** A state that this page does not know needs attention too.
 * @type {(mirror: any) => boolean} */
export const needsAttention = (m) => Boolean(m.error) || !["ok", "copying"].includes(m.state);

/** @type {(mirror: any) => Content} */
export function mirrorBadge(m) {
  if (!needsAttention(m)) return badge(m.state, m.state === "ok" ? "healthy" : "planned");
  return badge(m.state === "ok" ? "ok, with an error" : m.state, "degraded");
}

/** @type {(mirror: any) => string} */
const progress = (m) => [
  m.synced_at ? `The secondary has all writes from before ${time(m.synced_at)}` : "No round is complete",
  m.lag_seconds !== undefined && `The lag is ${age(m.lag_seconds)}`,
  m.running ? `A round is under way, with ${bytes(m.sent_bytes)} so far` : m.sent_bytes > 0 && `The last round had ${bytes(m.sent_bytes)}`,
  m.lost_since && `Writes of the other site since ${time(m.lost_since)} may be missing`,
  m.kept && `Earlier contents are kept in ${m.kept}`,
].filter(Boolean).map((sentence) => `${sentence}.`).join(" ");

/** @type {(mirror: any) => Content} */
export function mirrorCard(m) {
  const primary = m.role === "primary", first = m.volumes.slice(0, 1);
  const settings = [
    m.role, m.every_seconds > 0 && `every ${duration(m.every_seconds)}`, m.bps > 0 && `at most ${rate(m.bps)}`,
    m.to && `${primary ? "to" : "with a way back to"} ${m.to.join(" or ")}`,
  ];
  return element("div", { class: "mirror card" },
    element("p", {}, mirrorBadge(m), " ", element("strong", {}, m.volumes.map((name, i) => [i > 0 && ", ", volumeLink(name)])), ": ", settings.filter(Boolean).join(", ")),
    failure(m.error), soft(progress(m)),
    element("p", {}, command("volume mirror list", first), primary && command("volume mirror sync", first)));
}
