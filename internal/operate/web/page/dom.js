// Builds and updates elements. Text only ever becomes text nodes, so no name can be taken for markup.

/** @typedef {Node | string | number | false | null | undefined | Content[]} Content */

/** @type {(tag: string, attributes: Record<string, string | number>, ...children: Content[]) => HTMLElement} */
export function element(tag, attributes, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, String(value));
  made.append(...children.flat(Infinity).filter((child) => child || child === 0));
  return made;
}

/** Changes only what differs, which keeps the focus, the selection and the scroll positions.
 * @type {(parent: Element, content: Content) => void} */
export function update(parent, content) {
  const wanted = [...element("div", {}, content).childNodes];
  wanted.forEach((next, i) => {
    const old = parent.childNodes[i];
    if (!old) return parent.append(next);
    if (old.isEqualNode(next)) return;
    if (old.nodeName !== next.nodeName || !(old instanceof Element)) return old.replaceWith(next);
    for (const name of old.getAttributeNames()) if (!next.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of next.attributes) old.setAttribute(name, value);
    update(old, [...next.childNodes]);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

/** @type {(title: Content, ...content: Content[]) => HTMLElement} */
export const section = (title, ...content) => element("section", {}, element("h2", {}, title), content);

/** @type {(...text: Content[]) => HTMLElement} */
export const soft = (...text) => element("p", { class: "soft" }, text);

/** @type {(text: Content, view: string, query: Record<string, string | number>) => HTMLElement} */
export const link = (text, view, query) => element("a", { href: `#${view}?${new URLSearchParams(query)}` }, text);

/** @typedef {{title: Content, cell: (row: any) => Content, kind?: string, sort?: string, order?: string}} Column */

/** @type {(columns: Column[], rows: object[], ifEmpty: string) => HTMLElement} */
export function table(columns, rows, ifEmpty) {
  if (rows.length === 0) return soft(ifEmpty);
  const head = columns.map((c) => element("th", { class: c.kind ?? "", scope: "col", "aria-sort": c.order ?? "none" }, c.title));
  const body = rows.map((row) => element("tr", {}, columns.map((c, i) => element("td", { class: c.kind ?? "", "data-title": head[i].textContent }, c.cell(row)))));
  return element("div", { class: "rows", tabindex: 0 }, element("table", {}, element("thead", {}, element("tr", {}, head)), element("tbody", {}, body)));
}
