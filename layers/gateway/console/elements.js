// Builds and updates DOM elements. Strings are inserted as text nodes, never parsed as markup.

/** Creates an element. Children are elements or texts; an attribute that is undefined or false is left out. */
export function element(name, attributes = {}, ...children) {
  const created = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) created.addEventListener(key.slice(2), value);
    else attribute(created, key, value);
  }
  created.append(...children);
  return created;
}

/** Creates an SVG element. */
export function shape(name, attributes) {
  const created = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) attribute(created, key, value);
  return created;
}

/** Sets an attribute, or removes it. */
export function attribute(of, key, value) {
  if (value === undefined || value === false) of.removeAttribute(key);
  else if (of.getAttribute(key) !== String(value)) of.setAttribute(key, value);
}

/** Sets the text of an element, unless it has this text already. */
export function write(into, text) {
  if (into.textContent !== text) into.textContent = text;
}

/** Makes the children of `parent` match a list. An item that stays keeps its element, and with it the focus. */
export function list(parent, items, key, create, update) {
  const names = new Set(items.map((item) => String(key(item))));
  const old = new Map();
  for (const child of [...parent.children]) {
    if (names.has(child.dataset.key)) old.set(child.dataset.key, child);
    else child.remove();
  }
  let next = parent.firstElementChild;
  for (const item of items) {
    const name = String(key(item));
    let child = old.get(name);
    if (!child) {
      child = create(item);
      child.dataset.key = name;
    }
    update(child, item);
    if (child === next) next = next.nextElementSibling;
    else parent.insertBefore(child, next);
  }
}

/** Creates a table. Each column has a name, and may be numeric, and is then right-aligned. */
export function table(caption, columns) {
  const heads = columns.map(({ name, kind }) => element("th", { scope: "col", class: kind }, name));
  const body = element("tbody");
  const whole = element(
    "table",
    {},
    element("caption", { class: "unseen" }, caption),
    element("thead", {}, element("tr", {}, ...heads)),
    body,
  );
  const row = () =>
    element("tr", {}, ...columns.map(({ name, kind }) => element("td", { class: kind, "data-name": name })));
  return { whole, body, row };
}

/** Creates a button that shows more rows of a long table, and then calls `draw`. */
export function pager(rows, draw) {
  let limit = rows;
  const onclick = () => {
    limit += rows;
    draw();
  };
  const button = element("button", { type: "button", class: "more", onclick });
  /** Returns the rows that are shown. */
  const cut = (all) => {
    const hidden = all.length - limit;
    button.hidden = hidden <= 0;
    write(button, `Show ${Math.min(hidden, rows)} of ${hidden} more`);
    return all.slice(0, limit);
  };
  return { button, cut };
}

/** Creates a section with a heading. */
export function card(name, hint, ...content) {
  const head = element("header", {}, element("h2", {}, name), element("span", { class: "hint" }, hint));
  return element("section", { class: "card", "aria-label": name }, head, ...content);
}

/** Formats the key range of one or more regions. */
export function range(region) {
  return `${region.start || "the first key"} to ${region.end || "the last key"}`;
}

/** Returns words such as "1 region" and "3 regions". */
export function count(number, one) {
  return `${number.toLocaleString("en")} ${one}${number === 1 ? "" : "s"}`;
}

/** Formats a number with a useful precision, such as "0.12" and "18,204". */
export function number(value) {
  return value.toLocaleString("en", value < 10 ? { maximumSignificantDigits: 2 } : { maximumFractionDigits: 0 });
}

/** Formats a time of day. */
export function time(milliseconds) {
  return new Date(milliseconds).toLocaleTimeString("en-GB");
}

/** Formats a time of day with milliseconds. */
export function exactTime(milliseconds) {
  return `${time(milliseconds)}.${String(milliseconds % 1000).padStart(3, "0")}`;
}

/** Returns a number of bytes, such as "4.1 GB". */
export function bytes(number) {
  const units = ["B", "kB", "MB", "GB", "TB", "PB"];
  let unit = 0;
  let value = number;
  while (value >= 1000 && unit < units.length - 1) {
    value /= 1000;
    unit += 1;
  }
  return `${value.toFixed(value < 10 && unit > 0 ? 1 : 0)} ${units[unit]}`;
}
