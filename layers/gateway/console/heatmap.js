// The heat map: time to the right, keys downwards, and a colour for each region's request rate.

import { SPANS } from "./charts.js";
import { attribute, card, element, list, number, range, shape, time, write } from "./elements.js";

/** The number of colours. */
const COLOURS = 7;

/** The last colour begins at this level or a higher one, so that a few requests do not look hot. */
const TOP_MIN = 3;

/** The distance in pixels between two key labels. */
const GAP = 24;

/** The metrics that the map can show: a name, and a function that reads the value from a block. */
const KINDS = [
  ["all requests", ([, , reads, writes]) => reads + writes],
  ["reads", ([, , reads]) => reads],
  ["writes", ([, , , writes]) => writes],
];

/** A line separates two regions if a row has more pixels than this. */
const ROW_WITH_LINE = 6;

/** The caption below the map while the pointer is not over it. */
const HINT = ["Each block is a region.", "Point at the map to see numbers."];

/** Returns the numbers 1, 3, 10, 30 and so on. Level 0 is 1. */
const level = (index) => 10 ** Math.floor(index / 2) * (index % 2 === 0 ? 1 : 3);

export function heatMap() {
  const { plot, draw, hold } = drawing();
  const keys = element("ol", { class: "heat-keys", "aria-hidden": true });
  const times = [element("span"), element("span")];
  const numbers = [element("span"), element("span")];
  const scale = colourScale();
  const picture = element("div", { class: "heat" }, keys, plot, element("p", { class: "heat-times" }, ...times));
  const legend = element("div", { class: "heat-legend" }, scale.whole, element("p", {}, ...numbers));
  const whole = card("Requests by time and key", "", picture, legend);
  const hint = whole.querySelector(".hint");
  let map = { period: 1, rows: [""], columns: [] };
  let axis = { name: "", start: 0, width: 1 };
  let kind = 0;
  /** The time and the row under the pointer. */
  let place;

  const colour = () => {
    const all = KINDS[0][1];
    const levels = levelsFor(Math.max(0, ...map.columns.flatMap(({ blocks }) => blocks.map(all))));
    draw(map, axis, levels, KINDS[kind][1]);
    scale.update(levels);
  };
  const point = (wanted) => {
    place = wanted;
    const texts = place ? describe(map, place) : HINT;
    texts.forEach((text, index) => write(numbers[index], text));
    hold(place ? outline(axis, map.period, place.at, blockAt(map, place)) : "");
    const [last, found] = [map.columns.length - 1, map.columns.findIndex(({ at }) => at === place?.at)];
    attribute(plot, "aria-valuemin", 0);
    attribute(plot, "aria-valuemax", Math.max(last, 0));
    attribute(plot, "aria-valuenow", Math.max(found < 0 ? last : found, 0));
    attribute(plot, "aria-valuetext", texts.join(" "));
  };
  for (const name of ["pointermove", "pointerdown"]) {
    plot.addEventListener(name, (event) => point(placeOf(event, map, axis)));
  }
  for (const name of ["pointerleave", "blur"]) plot.addEventListener(name, () => point());
  plot.addEventListener("keydown", (event) => move(event, map, place, point));
  new ResizeObserver(() => labelKeys(keys, plot, map.rows)).observe(plot);
  const choose = (index) => {
    kind = index;
    colour();
  };
  whole.firstElementChild.append(choice(KINDS.map(([name]) => name), choose));
  return {
    whole,
    /** Shows another state of the map. */
    update(found) {
      map = found;
      axis = timeAxis(map);
      write(hint, axis.name);
      write(times[0], time(axis.start));
      write(times[1], time(axis.start + axis.width * map.period));
      labelKeys(keys, plot, map.rows);
      colour();
      point(place);
    },
  };
}

/** Creates the SVG with the blocks. All blocks of a colour are one path. */
function drawing() {
  const measured = shape("path", { class: "measured" });
  const colours = Array.from({ length: COLOURS }, (_, index) => shape("path", { class: `heat-${index}` }));
  // An outline that can be seen on every colour.
  const held = ["held edge", "held"].map((name) => shape("path", { class: name }));
  const svg = shape("svg", { preserveAspectRatio: "none", "aria-hidden": true });
  svg.append(measured, ...colours, ...held);
  const name = "Requests by time and key. Left and right move through time, up and down through the keys";
  const plot = element("div", { class: "heat-map", role: "slider", tabindex: 0, "aria-label": name }, svg);
  return {
    plot,
    draw({ rows, columns, period }, axis, levels, valueOf) {
      attribute(svg, "viewBox", `0 0 ${axis.width} ${rows.length}`);
      attribute(measured, "d", columns.map(({ at }) => outline(axis, period, at, [0, rows.length])).join(""));
      const pixel = rows.length / plot.clientHeight;
      const line = pixel * ROW_WITH_LINE < 1 ? pixel : 0;
      const paths = colours.map(() => []);
      for (const { at, blocks } of columns) {
        for (const block of blocks) {
          const [value, [first, size]] = [valueOf(block), block];
          if (value > 0) paths[colourOf(value, levels)].push(outline(axis, period, at, [first, size - line]));
        }
      }
      colours.forEach((colour, index) => attribute(colour, "d", paths[index].join("")));
    },
    /** Shows the outline of a block. */
    hold(frame) {
      for (const path of held) attribute(path, "d", frame);
    },
  };
}

/** Creates the legend of the colours. */
function colourScale() {
  const labels = Array.from({ length: COLOURS }, () => element("span"));
  const items = labels.map((text, index) => element("li", {}, element("i", { class: `heat-${index}` }), text));
  const unit = element("li", {}, element("i"), element("span", {}, "req/s"));
  return {
    whole: element("ol", { class: "heat-scale", "aria-hidden": true }, ...items, unit),
    update(levels) {
      // The coldest colour also has all requests below its level.
      const texts = levels.map((level, index) => (index ? level.toLocaleString("en", { notation: "compact" }) : "> 0"));
      labels.forEach((label, index) => write(label, texts[index]));
    },
  };
}

/** Returns the time axis: its name, where it starts, and its number of columns. */
function timeAxis({ columns, period }) {
  const [first, end] = [columns[0].at, columns.at(-1).at + period];
  const [minutes, name] = SPANS.find(([minutes]) => end - first <= minutes * 60_000) ?? SPANS.at(-1);
  return { name, start: end - minutes * 60_000, width: (minutes * 60_000) / period };
}

/** Returns the level at which each colour begins, the coldest first. */
function levelsFor(most) {
  let top = TOP_MIN;
  while (level(top + 1) <= most) top += 1;
  return Array.from({ length: COLOURS }, (_, index) => level(top - COLOURS + 1 + index));
}

/** Returns the colour of a number of requests. */
function colourOf(value, levels) {
  return Math.max(levels.findLastIndex((least) => least <= value), 0);
}

/** Draws a block, which is one column wide. */
function outline({ start, width }, period, at, [row, rows]) {
  const column = (at - start) / period;
  return column < 0 || column >= width ? "" : `M${column},${row}h1v${rows}h-1Z`;
}

/** Returns the block at a position. A gap between two blocks counts as a block without requests. */
function blockAt({ rows, columns }, { at, row }) {
  const blocks = columns.find((column) => column.at === at)?.blocks ?? [];
  const next = blocks.findIndex(([first, size]) => row < first + size);
  if (next >= 0 && blocks[next][0] <= row) return blocks[next];
  const before = next < 0 ? blocks.at(-1) : blocks[next - 1];
  const first = before ? before[0] + before[1] : 0;
  return [first, (blocks[next]?.[0] ?? rows.length) - first, 0, 0];
}

/** Returns the two lines of the caption: the key range, and its requests. */
function describe(map, place) {
  const when = `${time(place.at)} to ${time(place.at + map.period)}`;
  if (!map.columns.some(({ at }) => at === place.at)) return ["The console has no data for this time.", when];
  const [first, size, reads, writes] = blockAt(map, place);
  const keys = range({ start: map.rows[first], end: map.rows[first + size] });
  const requests = reads + writes > 0 ? `${number(reads)} reads/s, ${number(writes)} writes/s` : "no requests";
  return [keys, `${when}: ${requests}`];
}

/** Returns the time and the row below the pointer. */
function placeOf(event, { rows, period }, { start, width }) {
  const { left, top, width: across, height } = event.currentTarget.getBoundingClientRect();
  const cell = (offset, length, count) => Math.min(Math.max(Math.floor((offset / length) * count), 0), count - 1);
  const column = cell(event.clientX - left, across, width);
  return { at: start + column * period, row: cell(event.clientY - top, height, rows.length) };
}

/** The arrow keys move from block to block, starting at the latest column. */
function move(event, map, place, hold) {
  const { columns, rows } = map;
  if (columns.length === 0 || !/^(Arrow|Home$|End$)/.test(event.key)) return;
  event.preventDefault();
  const last = columns.length - 1;
  if (!place) return hold({ at: columns[last].at, row: columns[last].blocks[0]?.[0] ?? 0 });
  const found = columns.findIndex(({ at }) => at >= place.at);
  const now = found < 0 ? last : found;
  const column = { ArrowLeft: now - 1, ArrowRight: now + 1, Home: 0, End: last }[event.key] ?? now;
  const [first, size] = blockAt(map, place);
  const row = { ArrowUp: first - 1, ArrowDown: first + size }[event.key] ?? place.row;
  const within = (index, count) => Math.min(Math.max(index, 0), count - 1);
  hold({ at: columns[within(column, columns.length)].at, row: within(row, rows.length) });
}

/** Shows the first keys of the rows where there is room for them. */
function labelKeys(keys, plot, rows) {
  const height = plot.clientHeight / rows.length;
  let free = 0;
  const shared = sharedBeginning(rows.slice(1));
  const shown = rows.map((key, row) => ({ key, row })).filter(({ row }) => {
    const hasRoom = row * height >= free && plot.clientHeight - row * height >= GAP / 2;
    if (hasRoom) free = row * height + GAP;
    return hasRoom;
  });
  list(keys, shown, ({ row }) => row, () => element("li"), (item, { key, row }) => {
    write(item, key && shared ? `…${key.slice(shared.length)}` : key || "first key");
    item.style.setProperty("--place", row / rows.length);
  });
}

/** Returns the common prefix of the keys, if there are several keys, and if it is worth leaving out. */
function sharedBeginning(keys) {
  if (keys.length < 2) return "";
  const [first, last] = [keys[0], keys.at(-1)];
  let length = 0;
  while (length < first.length && first[length] === last[length]) length += 1;
  // Never cuts an escape such as \x80 in half.
  const shared = first.slice(0, length).replace(/\\(x.?)?$/, "");
  return shared.length > 3 ? shared : "";
}

/** Creates a selector with one option for each name. */
function choice(names, choose) {
  const options = names.map((name, index) => {
    const button = element("input", { type: "radio", name: "heat", onchange: () => choose(index) });
    button.checked = index === 0;
    return element("label", {}, button, name);
  });
  return element("fieldset", { class: "choice" }, element("legend", { class: "unseen" }, "Colours show"), ...options);
}
