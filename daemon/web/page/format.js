// Numbers and times for people.

/** @type {(n: number) => string} */
const short = (n) => String(n >= 100 ? Math.round(n) : Number(n.toPrecision(3)));

/** @type {(n: number) => string} */
export const count = (n) => Math.round(n).toLocaleString("en");

/** @type {(n?: number) => string} */
export function bytes(n) {
  if (n == null) return "–";
  const power = Math.floor(Math.log2(Math.max(n, 1)) / 10);
  return `${short(n / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power]}`;
}

/** @type {(n: number) => string} */
export const rate = (n) => `${bytes(n)}/s`;

/** @type {(seconds?: number) => string} */
export function duration(seconds) {
  if (seconds >= 2 * 86400) return `${short(seconds / 86400)} days`;
  const unit = [[3600, "h"], [60, "min"], [1, "s"], [1e-3, "ms"], [1e-6, "µs"]].find(([size]) => seconds >= size);
  return unit ? `${short(seconds / unit[0])} ${unit[1]}` : "–";
}

/** Is duration for whole seconds, of which there may be none.
 * @type {(seconds: number) => string} */
export const age = (seconds) => (seconds > 0 ? duration(seconds) : "0 s");

/** @type {(at: string | number) => string} */
export const clock = (at) => new Date(at).toISOString().slice(11, 19);

/** Times are in UTC, like those that commands print and those in the details of events.
 * @type {(at: string | number) => string} */
export const time = (at) => (at ? `${new Date(at).toISOString().slice(0, 10)} ${clock(at)} UTC` : "–");
