// Shows the view that the address names, and renews it every second while the page is visible.
import { Charts } from "./charts.js";
import { update } from "./dom.js";
import { duration, time } from "./format.js";
import { views } from "./views.js";

const part = Object.fromEntries([...document.querySelectorAll("[id]")].map((e) => [e.id, e]));
const charts = new Charts(part.charts);
let past = { key: "", samples: [] }, round = 0, timer = 0, heard = 0, shown = "";

/** @type {import("./views.js").Get} */
async function get(name, query = {}) {
  const answer = await fetch(`api/v1/${name}?${new URLSearchParams(query)}`, { signal: AbortSignal.timeout(5000) });
  if (answer.ok) return answer.json();
  throw new Error(answer.status === 403 ? await answer.text() : (await answer.json()).error);
}

/** @returns {{name: string, query: Record<string, string>}} */
function route() {
  const [name, query] = location.hash.slice(1).split("?");
  return { name: views.has(name) ? name : "overview", query: Object.fromEntries(new URLSearchParams(query)) };
}

/** Loads the samples that are new. Without an MDS they cover one gateway, so the two kinds are never joined.
 * @type {(volume: string, stale: boolean, isCurrent: () => boolean) => Promise<void>} */
async function renewCharts(volume, stale, isCurrent) {
  const key = `${stale} ${volume}`, known = past.key === key ? past.samples : [];
  const [added, log] = await Promise.all([get("history", { volume, after: known.at(-1)?.at ?? 0 }), get("events", { search: "failover" }).catch(() => [])]);
  if (!isCurrent()) return;
  past = { key, samples: [...known, ...added].filter((s, _, all) => s.at > all.at(-1).at - 900) };
  charts.show(past.samples, log.filter((e) => e.action === "failover"));
}

/** @type {(state: string, sentence: string) => void} */
function showState(state, sentence) {
  part.state.className = state;
  update(part.state, sentence);
  document.title = `curve-nbd: ${state}`;
}

/** @type {(name: string, content: Awaited<ReturnType<import("./views.js").View>>) => void} */
function showContent(name, content) {
  update(part.above, content.above);
  update(part.below, content.below);
  part.charts.hidden = content.chartsOf === undefined;
  document.body.dataset.view = shown = name;
}

async function renew() {
  clearTimeout(timer);
  if (document.hidden) return;
  const own = ++round, isCurrent = () => own === round, { name, query } = route();
  let overview, notice = "";
  try {
    overview = await get("overview");
    heard = Date.now();
    showState(overview.severity || overview.state, overview.summary);
    update(part.about, `Gateway on ${overview.host}, version ${overview.version}`);
    if (overview.stale_seconds) notice = `The metadata do not answer. Volumes, machines and capacity are ${duration(overview.stale_seconds)} old, and rates may cover only this gateway.`;
    const content = await views.get(name)(get, query, overview);
    if (isCurrent()) showContent(name, content);
    if (content.chartsOf !== undefined) await renewCharts(content.chartsOf, overview.stale_seconds > 0, isCurrent);
  } catch (error) {
    if (!overview) showState("outage", "The gateway does not answer, or refuses this viewer.");
    if (isCurrent() && shown !== name) showContent(name, { above: [] });
    notice = overview ? error.message : `${error.message}. The figures are from ${time(heard)}, and the page keeps trying.`;
  }
  if (!isCurrent()) return;
  part.notice.hidden = notice === "";
  update(part.notice, notice);
  timer = setTimeout(renew, 1000);
}

function navigate() {
  const { name, query } = route();
  for (const a of document.querySelectorAll("nav a")) a.setAttribute("aria-current", String(a.hash.startsWith(`#${name}`)));
  part.search.hidden = name !== "volumes" && name !== "events";
  part.search.value = query.search ?? "";
  renew();
}

part.search.addEventListener("input", () => {
  const { name, query } = route();
  history.replaceState(null, "", `#${name}?${new URLSearchParams({ ...query, offset: "0", search: part.search.value })}`);
  renew();
});
addEventListener("keyup", (event) => event.key === "/" && part.search.focus());
addEventListener("hashchange", navigate);
document.addEventListener("visibilitychange", renew);
navigate();
