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
  const unit = [[86400, "days"], [3600, "h"], [60, "min"], [1, "s"], [1e-3, "ms"], [1e-6, "µs"]].find(([size]) => seconds >= size);
  return unit ? `${short(seconds / unit[0])} ${unit[1]}` : "–";
}

/** The Swedish form is ISO 8601, in the viewer's time zone.
 * @type {(at: string | number) => string} */
export const time = (at) => (at ? new Date(at).toLocaleString("sv") : "–");
