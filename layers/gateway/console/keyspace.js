// The key space diagram: rows are stores, and columns are regions in key order. If there are too many regions, a column
// is a span of adjacent regions, and links to a zoomed diagram of them.

import { attribute, count, element, list, range, write } from "./elements.js";

/** The distance in pixels between two labels below the diagram. */
const GAP = 12;

/** From this number of stores on, the rows are compact. */
const MANY_STORES = 12;

/** The legend. Each meaning has the same style on every page. */
const LEGEND = [
  ["leader", "leader"],
  ["replica", "replica"],
  ["unresponsive", "unavailable"],
];

const HINT = "a column is a region, in key order";
const HINT_OF_SPANS = "a column is several regions; the more of them a store leads, the darker";

/** Returns whether a store is unavailable. */
const isAbsent = ({ state }) => ["unresponsive", "stopped", "cut-off", "stalled"].includes(state);

/** Returns the URL that a region or a span links to. */
export function linkOf({ id, from, to }) {
  if (id) return `/regions/${id}`;
  return `/?from=${from}${to === null ? "" : `&to=${to}`}`;
}

/** Returns the list key of a region or a span. A split moves the boundaries of later spans, but not their indexes. */
export function keyOf({ id, place }) {
  return id ? `region ${id}` : `span ${place}`;
}

export function keySpace() {
  const names = element("ol", { class: "names", "aria-hidden": "true" });
  const columns = element("div", { class: "key-columns" });
  const scroller = element("div", { class: "scroller" }, columns);
  const legend = element("ul", { class: "legend", "aria-label": "Legend" });
  legend.append(...LEGEND.map(([kind, text]) => element("li", {}, element("i", { class: `cell ${kind}` }), text)));
  const hint = element("span", { class: "hint" });
  const head = element("header", {}, element("h2", {}, "Key space"), hint, legend);
  const part = element("span");
  const zoomed = element("p", { class: "beside" }, part, element("a", { href: "/" }, "Whole key space"));
  const whole = element("section", { class: "card", "aria-label": "Key space" }, head, zoomed);
  whole.append(element("div", { class: "picture" }, names, scroller));
  columns.addEventListener("keydown", move);
  new ResizeObserver(() => label(columns)).observe(scroller);

  return {
    whole,
    update(state) {
      const stores = state.all("store");
      const absent = new Set(stores.filter(isAbsent).map((store) => store.id));
      const rows = new Map(stores.map((store, row) => [store.id, row + 1]));
      const [regions, spans] = [state.regions(), state.spans()];
      whole.style.setProperty("--stores", Math.max(stores.length, 1));
      whole.classList.toggle("low", stores.length >= MANY_STORES);
      whole.classList.toggle("spans", spans.length > 0);
      columns.classList.toggle("many", regions.length > 100);
      write(hint, spans.length > 0 ? HINT_OF_SPANS : HINT);
      const shown = state.get("range");
      zoomed.hidden = !shown || shown.is_whole;
      if (shown) write(part, `${range(shown)}: ${count(shown.regions, "region")}`);
      list(names, stores, (store) => store.id, () => element("li"), (name, store) => {
        write(name, `store ${store.id}`);
        attribute(name, "class", isAbsent(store) ? "unresponsive" : undefined);
      });
      const create = () => element("a", { tabindex: -1 }, element("span", { class: "label" }));
      list(columns, [...regions, ...spans], keyOf, create, (column, shown) => {
        attribute(column, "href", linkOf(shown));
        write(column.firstElementChild, shown.start || "first key");
        if (shown.id) drawRegion(column, shown, rows, absent);
        else drawSpan(column, shown, stores);
      });
      const first = columns.firstElementChild;
      if (first && !columns.querySelector("[tabindex='0']")) attribute(first, "tabindex", 0);
      label(columns);
    },
  };
}

function name(column, text) {
  attribute(column, "aria-label", text);
  attribute(column, "title", text);
}

function drawRegion(column, region, rows, absent) {
  const leader = region.leader === null ? "no leader" : `leader on store ${region.leader}`;
  name(column, `Region ${region.id}, ${range(region)}, ${leader}, replicas on stores ${region.stores.join(", ")}`);
  const cells = column.querySelectorAll("i");
  region.stores.forEach((store, index) => {
    const cell = cells[index] ?? column.appendChild(element("i"));
    const kind = absent.has(store) ? "unresponsive" : region.leader === store ? "leader" : "replica";
    attribute(cell, "class", `cell ${kind}`);
    cell.style.gridRow = rows.get(store) ?? 1;
  });
  for (const cell of [...cells].slice(region.stores.length)) cell.remove();
}

/** Draws all stores of a span with one element, because there may be ten thousand of them. */
function drawSpan(column, span, stores) {
  const leaderless = span.leaderless > 0 ? `, ${span.leaderless} without a leader` : "";
  name(column, `${count(span.regions, "region")}, ${range(span)}${leaderless}`);
  const cell = column.querySelector("i") ?? column.appendChild(element("i", { class: "stripes" }));
  // A store with an average number of leaders gets half the colour intensity.
  const most = (2 * span.regions) / stores.length;
  const colour = (store, place) => {
    if (span.replicas[place] === 0) return "transparent";
    if (isAbsent(store)) return "var(--action)";
    return `color-mix(in srgb, var(--leads) ${Math.min(100, (100 * span.leaders[place]) / most).toFixed(0)}%, var(--fill))`;
  };
  const end = (place) => `${((100 * place) / stores.length).toFixed(2)}%`;
  const stops = stores.map((store, place) => `${colour(store, place)} ${end(place)} ${end(place + 1)}`);
  const picture = `linear-gradient(${stops.join(", ")})`;
  if (cell.dataset.picture === picture) return;
  cell.dataset.picture = picture;
  cell.style.backgroundImage = picture;
}

/** Shows the first key of a region where there is room for the text. */
function label(columns) {
  if (!columns.firstElementChild) return;
  const labels = [...columns.children].map((column) => column.firstElementChild);
  for (const text of labels) text.hidden = false;
  const end = columns.lastElementChild.getBoundingClientRect().right;
  const places = labels.map((text) => text.getBoundingClientRect());
  let free = places[0].left;
  labels.forEach((text, index) => {
    const place = places[index];
    text.hidden = place.left < free || place.right > end + 1;
    if (!text.hidden) free = place.right + GAP;
  });
}

/** The arrow keys move among the regions, and Tab leaves the diagram. */
function move(event) {
  const [from, all] = [event.target.closest("a"), [...event.currentTarget.children]];
  const index = all.indexOf(from);
  const to = { ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: all.length - 1 }[event.key];
  if (to === undefined || !all[to]) return;
  event.preventDefault();
  attribute(from, "tabindex", -1);
  attribute(all[to], "tabindex", 0);
  all[to].focus();
}
