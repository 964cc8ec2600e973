// Shows the view that the address names, and renews it every second while the page is visible.
import { get } from "./api.js";
import { Charts } from "./charts.js";
import { controlSetting, copy } from "./commands.js";
import { soft, update } from "./dom.js";
import { duration, time } from "./format.js";
import { backups } from "./views/backups.js";
import { directories } from "./views/directories.js";
import { events } from "./views/events.js";
import { machines } from "./views/machines.js";
import { overview } from "./views/overview.js";
import { protection } from "./views/protection.js";
import { recycled } from "./views/recycled.js";
import { tasks } from "./views/tasks.js";
import { tenants } from "./views/tenants.js";
import { volume } from "./views/volume.js";
import { volumes } from "./views/volumes.js";

const views = new Map(Object.entries({ overview, volumes, volume, directories, tenants, protection, backups, recycled, machines, tasks, events }));
const searchable = ["volumes", "directories", "protection", "backups", "recycled", "events"];

const part = Object.fromEntries([...document.querySelectorAll("[id]")].map((e) => [e.id, e]));
const charts = new Charts(part.charts);
let past = { key: "", samples: [] }, round = 0, timer = 0;

/** The address whose content is on the page, and when that was loaded. It is null while there is none.
 * @type {ReturnType<typeof route> & {at: number} | null} */
let shown = null;

/** @returns {{address: string, name: string, query: Record<string, string>}} */
function route() {
  const [name, query] = location.hash.slice(1).split("?");
  return { address: location.hash, name: views.has(name) ? name : "overview", query: Object.fromEntries(new URLSearchParams(query)) };
}

/** Loads the samples that are new. Without an MDS they cover one gateway, so the two kinds are never joined.
 * @type {(charted: import("./parts.js").Charted, stale: boolean, isCurrent: () => boolean) => Promise<void>} */
async function renewCharts({ volume, id }, stale, isCurrent) {
  const key = `${stale} ${id} ${volume}`, known = past.key === key ? past.samples : [];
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

/** @type {(o: any) => void} */
function showGateway(o) {
  showState(o.severity || o.state, o.summary);
  document.querySelector('nav a[href="#machines"]').hidden = Boolean(o.tenant);
  update(part.about, o.tenant ? soft(`Tenant ${o.tenant}. Run the commands with CURVE_CONTROL=${location.origin}`) : [
    soft(`Gateway on ${o.host}, version ${o.version}`),
    soft("Run the commands on that machine. If they do not find this gateway: ", controlSetting(o.control)),
  ]);
}

/** @type {(at: ReturnType<typeof route>, content: Awaited<ReturnType<import("./parts.js").View>>) => void} */
function showContent(at, content) {
  const holdRows = shown?.address === at.address;
  update(part.above, content.above, holdRows);
  update(part.below, content.below, holdRows);
  part.charts.hidden = !content.charted;
  part.content.className = "";
  document.body.dataset.view = at.name;
  shown = { ...at, at: Date.now() };
}

function clearContent() {
  showContent(route(), { above: [] });
  charts.show([], []);
  shown = null;
}

/** Greys out what is on the page, or removes it if it belongs to another address. Returns the notice.
 * @type {(error: Error) => string} */
function showFailure(error) {
  if (shown?.address !== location.hash) clearContent();
  part.content.className = "old";
  return `${error.message}. ${shown ? `The figures are from ${time(shown.at)}, and the` : "The"} page keeps trying.`;
}

async function renew() {
  clearTimeout(timer);
  if (document.hidden) return;
  const own = ++round, isCurrent = () => own === round, at = route();
  let o, notice = "";
  try {
    o = await get("overview");
    if (!isCurrent()) return;
    showGateway(o);
    if (o.stale_seconds) notice = `The metadata do not answer. Volumes, machines and capacity are ${duration(o.stale_seconds)} old, and rates may cover only this gateway.`;
    const content = await views.get(at.name)(at.query, o);
    if (!isCurrent()) return;
    showContent(at, content);
    if (content.charted) await renewCharts(content.charted, o.stale_seconds > 0, isCurrent);
  } catch (error) {
    if (!isCurrent()) return;
    if (!o) showState("outage", "The gateway does not answer, or refuses this viewer.");
    notice = showFailure(error);
  }
  if (!isCurrent()) return;
  part.notice.hidden = notice === "";
  update(part.notice, notice);
  timer = setTimeout(renew, 1000);
}

function navigate() {
  const { name, query } = route();
  for (const a of document.querySelectorAll("nav a")) a.setAttribute("aria-current", String(a.hash.startsWith(`#${name}`)));
  part.search.hidden = !searchable.includes(name);
  part.search.value = query.search ?? "";
  // Another page or order of the same list stays until the answer is there, so that its links keep the focus.
  if (shown?.name !== name || shown.query.volume !== query.volume) clearContent();
  renew();
}

part.search.addEventListener("input", () => {
  const { name, query } = route();
  const filters = Object.entries(query).filter(([parameter]) => !/offset$|^before$/.test(parameter));
  history.replaceState(null, "", `#${name}?${new URLSearchParams({ ...Object.fromEntries(filters), search: part.search.value })}`);
  renew();
});
addEventListener("click", async ({ target }) => {
  if (target.matches(".pager a")) target.closest("section").scrollIntoView();
  if (!target.matches(".command button")) return;
  update(part.copied, (await copy(target)) ? "Copied" : "The command is selected: press Ctrl-C");
  part.copied.animate({ opacity: [1, 1, 0] }, 2000);
});
addEventListener("keyup", (event) => event.key === "/" && part.search.focus());
addEventListener("hashchange", navigate);
document.addEventListener("visibilitychange", renew);
navigate();
