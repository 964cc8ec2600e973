// Commands for the viewer to copy into a shell. The page itself changes nothing.
import { element } from "./dom.js";

/** @typedef {import("./dom.js").Content} Content */

/** Quotes a text for a POSIX shell, if it needs that.
 * @type {(text: string) => string} */
const shellWord = (text) => (/^[\w./:,+@-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** @type {(line: string) => Content} */
const copyable = (line) => element("span", { class: "command" },
  element("code", {}, line), element("button", { type: "button", "aria-label": `Copy ${line}` }, "Copy"));

/** Shows a command of curve-nbd. Its name is fixed text, and its arguments and the values of its flags may be any text.
 * @type {(name: string, args?: (string | number)[], flags?: Record<string, string>) => Content} */
export function command(name, args = [], flags = {}) {
  const words = args.map(String), options = Object.entries(flags).flatMap(([flag, value]) => [`--${flag}`, value]);
  const ordered = words.some((word) => word.startsWith("-")) ? [...options, "--", ...words] : [...words, ...options];
  return copyable(["curve-nbd", name, ...ordered.map(shellWord)].join(" "));
}

/** Shows how a shell sends its commands to the gateway with this control socket.
 * @type {(address: string) => Content} */
export const controlSetting = (address) => copyable(`export CURVE_CONTROL=${shellWord(address)}`);

/** Copies the command beside a button, and reports whether the browser has allowed that. If not, it stays selected.
 * @type {(button: Element) => Promise<boolean>} */
export async function copy(button) {
  const code = button.previousElementSibling;
  getSelection().selectAllChildren(code);
  if (!navigator.clipboard) return document.execCommand("copy"); // Only https and loopback have the newer interface.
  return navigator.clipboard.writeText(code.textContent).then(() => true, () => false);
}
