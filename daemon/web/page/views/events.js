// The event log. Its pages go by ID, so that new events do not shift an older page.
import { get } from "../api.js";
import { section, soft } from "../dom.js";
import { eventTable, withPager } from "../parts.js";

const eventsShown = 200;

/** @type {import("../parts.js").View} */
export async function events({ search = "", volume = "", before = "" }) {
  const log = await get("events", { search, volume, before, limit: eventsShown + 1 }), more = log.length > eventsShown;
  const links = [["Newest events", before !== "" && { search, volume }], ["Older events", more && { search, volume, before: log[1].id }]];
  return {
    above: section(`${before ? "Older" : "Latest"} events${volume && ` of ${volume}`}`, withPager("events", links, [
      eventTable(log.slice(-eventsShown)), more && soft(`These are ${eventsShown} events, and there are older ones.`),
    ])),
  };
}
