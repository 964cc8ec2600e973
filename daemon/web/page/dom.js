// Builds and updates elements. Text only ever becomes text nodes, so no name can be taken for markup.

/** @typedef {Node | string | number | false | null | undefined | Content[]} Content */

/** @type {(tag: string, attributes: Record<string, string | number>, ...children: Content[]) => HTMLElement} */
export function element(tag, attributes, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, String(value));
  made.append(...children.flat(Infinity).filter((child) => child || child === 0));
  return made;
}

/** Changes only what differs, which keeps the focus, the selection and the scroll positions. With holdRows, the rows of a
 * table with keys stay in their places while the pointer or the focus is on one of them.
 * @type {(parent: Element, content: Content, holdRows?: boolean) => void} */
export function update(parent, content, holdRows = false) {
  const wanted = [...element("div", {}, content).childNodes];
  wanted.forEach((next, i) => (i < parent.childNodes.length ? patch(parent.childNodes[i], next, holdRows) : parent.append(next)));
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

/** @type {(old: ChildNode, next: ChildNode, holdRows: boolean) => void} */
function patch(old, next, holdRows) {
  if (old.isEqualNode(next)) return;
  if (old.nodeName !== next.nodeName || !(old instanceof HTMLElement)) return old.replaceWith(next);
  if (holdRows && old.matches("tbody[data-columns]:is(:hover, :focus-within)") && old.dataset.columns === next.dataset.columns) {
    return patchInPlace(old, next);
  }
  for (const name of old.getAttributeNames().filter((name) => !next.hasAttribute(name))) old.removeAttribute(name);
  for (const { name, value } of next.attributes) old.setAttribute(name, value);
  update(old, [...next.childNodes], holdRows);
}

/** Renews each row where it is. Rows that have left the list are marked as old, and new ones go to the end.
 * @type {(body: HTMLTableSectionElement, next: HTMLTableSectionElement) => void} */
function patchInPlace(body, next) {
  const rows = new Map([...next.rows].map((row) => [row.dataset.key, row]));
  for (const row of body.rows) {
    if (rows.has(row.dataset.key)) patch(row, rows.get(row.dataset.key), false);
    else row.classList.add("old");
    rows.delete(row.dataset.key);
  }
  body.append(...rows.values());
}

/** @type {(title: Content, ...content: Content[]) => HTMLElement} */
export const section = (title, ...content) => element("section", {}, element("h2", {}, title), content);

/** @type {(...text: Content[]) => HTMLElement} */
export const soft = (...text) => element("p", { class: "soft" }, text);

/** @type {(text: Content, view: string, query?: Record<string, string | number>) => HTMLElement} */
export const link = (text, view, query = {}) => element("a", { href: `#${view}?${new URLSearchParams(query)}` }, text);

/** @typedef {{title: Content, cell: (row: any) => Content, kind?: string, sort?: string, order?: string}} Column */

/** keyOf names a row for update. A table needs it if its rows have links or buttons, and may change their order.
 * @type {(columns: Column[], rows: object[], ifEmpty: string, keyOf?: (row: any) => string | number) => HTMLElement} */
export function table(columns, rows, ifEmpty, keyOf) {
  if (rows.length === 0) return soft(ifEmpty);
  const head = columns.map((c) => element("th", { class: c.kind ?? "", scope: "col", "aria-sort": c.order ?? "none" }, c.title));
  const titles = head.map((th) => th.textContent);
  const body = rows.map((row) => element("tr", keyOf ? { "data-key": keyOf(row) } : {},
    columns.map((c, i) => element("td", { class: c.kind ?? "", "data-title": titles[i] }, c.cell(row)))));
  return element("div", { class: "rows", tabindex: 0 }, element("table", {},
    element("thead", {}, element("tr", {}, head)), element("tbody", keyOf ? { "data-columns": titles.join() } : {}, body)));
}
