// The load charts: request rates and latencies.

import { attribute, card, element, number, shape, time, write } from "./elements.js";

/** The possible lengths of the time axis in minutes. A chart takes the first one that has room for all points. */
export const SPANS = [[5, "last 5 minutes"], [15, "last 15 minutes"], [60, "last hour"]];

/** A line is interrupted where two points are further apart than this, in milliseconds. */
const GAP = 25_000;

/** The size of the SVG view box. The style sheet scales it. */
const [WIDTH, HEIGHT] = [1000, 100];

/** The lines of each chart. */
const LINES = ["reads", "writes"];

const THROUGHPUT = {
  name: "Reads and writes",
  note: "",
  unit: "/s",
  least: 10,
  values: (load) => [load.reads, load.writes],
  say: (name, text) => `${text} ${name} per second`,
};

const LATENCY = {
  name: "Latency",
  note: "99th percentile, ",
  unit: "ms",
  least: 1,
  values: (load) => [load.read_latency, load.write_latency].map((micros) => micros && micros / 1000),
  say: (name, text) => `99 % of the ${name} within ${text} milliseconds`,
};

/** Creates both charts. They show the same point in time: the latest one, or the one under the pointer. */
export function loadCharts() {
  const charts = [THROUGHPUT, LATENCY].map(chart);
  let points = [];
  let axis = timeAxis(points);
  let held;
  const show = () => {
    const found = points.findIndex((point) => point.at === held);
    const index = found < 0 ? points.length - 1 : found;
    const when = found < 0 ? axis.name : `at ${time(held)}`;
    for (const { plot, show } of charts) {
      show(points[index], when, axis.places[found]);
      attribute(plot, "aria-valuemin", 0);
      attribute(plot, "aria-valuemax", Math.max(points.length - 1, 0));
      attribute(plot, "aria-valuenow", Math.max(index, 0));
    }
  };
  const hold = (index) => {
    held = points[index]?.at;
    show();
  };
  for (const { plot } of charts) {
    plot.addEventListener("pointermove", (event) => hold(nearest(axis.places, placeOf(event))));
    plot.addEventListener("keydown", (event) => moveBy(event, points.length - 1, hold));
    for (const end of ["pointerleave", "blur"]) plot.addEventListener(end, () => hold());
  }
  return {
    cards: charts.map(({ whole }) => whole),
    update(state) {
      const all = state.all("point");
      if (all.length > 0 && all.at(-1) === points.at(-1)) return;
      points = all;
      axis = timeAxis(points);
      for (const { draw } of charts) draw(points, axis.places);
      show();
    },
  };
}

/** Returns the length of the time axis as text, and the position of each point on it. */
function timeAxis(points) {
  const [first, last] = [points[0]?.at ?? 0, points.at(-1)?.at ?? 0];
  const [minutes, name] = SPANS.find(([minutes]) => last - first <= minutes * 60_000) ?? SPANS.at(-1);
  return { name, places: points.map(({ at }) => WIDTH * (1 - (last - at) / (minutes * 60_000))) };
}

function chart(kind) {
  const figures = LINES.map(() => element("strong"));
  const legend = LINES.map((name, index) => {
    const head = [element("i", { class: name }), name, element("br")];
    return element("li", {}, ...head, figures[index], element("span", {}, kind.unit));
  });
  const drawing = shape("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": true });
  const [area, reads, writes, moment] = ["area", ...LINES, "moment"].map((name) => shape("path", { class: name }));
  drawing.append(area, reads, writes, moment);
  const scale = element("span", { class: "scale", "aria-hidden": true });
  const nothing = element("span", { class: "nothing" }, "Measuring for 10 seconds.");
  const plot = element("div", { class: "plot", role: "slider", tabindex: 0, "aria-label": `${kind.name}, by time` });
  plot.append(scale, nothing, drawing);
  const whole = card(kind.name, "", element("ul", { class: "figures", "aria-hidden": true }, ...legend), plot);
  const hint = whole.querySelector(".hint");
  return {
    whole,
    plot,
    draw(points, places) {
      const values = points.map(({ load }) => (load ? kind.values(load) : [null, null]));
      const most = roundUp(Math.max(kind.least, ...values.flat()));
      const parts = LINES.map((_, index) => {
        const heights = values.map((value) => (value[index] === null ? null : HEIGHT * (1 - value[index] / most)));
        return unbroken(points, places, heights);
      });
      attribute(area, "d", parts[0].map(areaBelow).join(""));
      attribute(reads, "d", parts[0].map(line).join(""));
      attribute(writes, "d", parts[1].map(line).join(""));
      write(scale, `${number(most)} ${kind.unit}`);
      nothing.hidden = points.length > 0;
    },
    /** Shows the values of a point. `place` is the position of the pointer. */
    show(point, when, place) {
      const values = point?.load ? kind.values(point.load) : [null, null];
      const texts = values.map((value) => (value === null ? "" : number(value)));
      figures.forEach((figure, index) => write(figure, texts[index]));
      write(hint, kind.note + when);
      attribute(moment, "d", place === undefined ? "" : `M${place},0V${HEIGHT}`);
      const said = LINES.map((name, index) => (texts[index] ? kind.say(name, texts[index]) : `no ${name}`));
      const sentence = point?.load ? said.join(", ") : "no store has responded";
      attribute(plot, "aria-valuetext", point ? `${time(point.at)}: ${sentence}` : "no data yet");
    },
  };
}

/** Returns the segments of a line between its gaps, each as a list of texts such as "990,12.5". */
function unbroken(points, places, heights) {
  const parts = [];
  let before;
  heights.forEach((height, index) => {
    if (height === null || places[index] < 0) {
      before = undefined;
      return;
    }
    if (before === undefined || points[index].at - before > GAP) parts.push([]);
    parts.at(-1).push(`${places[index].toFixed(1)},${height.toFixed(1)}`);
    before = points[index].at;
  });
  return parts;
}

/** Draws a segment of a line. A single point is a dot. */
function line(part) {
  return `M${part.join("L")}${part.length > 1 ? "" : "h0"}`;
}

/** Draws the area below a segment of a line. */
function areaBelow(part) {
  const [first, last] = [part[0], part.at(-1)].map((point) => point.split(",")[0]);
  return `M${first},${HEIGHT}L${part.join("L")}L${last},${HEIGHT}Z`;
}

/** Returns where the pointer is on the time axis. */
function placeOf(event) {
  const { left, width } = event.currentTarget.getBoundingClientRect();
  return ((event.clientX - left) / width) * WIDTH;
}

/** The arrow keys move from point to point. */
function moveBy(event, last, hold) {
  const now = Number(event.currentTarget.getAttribute("aria-valuenow"));
  const to = { ArrowLeft: now - 1, ArrowRight: now + 1, Home: 0, End: last }[event.key];
  if (to === undefined) return;
  event.preventDefault();
  hold(Math.min(Math.max(to, 0), last));
}

/** Returns the index of the closest position. */
function nearest(places, wanted) {
  const distances = places.map((place) => Math.abs(place - wanted));
  return distances.indexOf(Math.min(...distances));
}

/** Rounds up to 1, 2 or 5 times a power of ten. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5].map((digit) => digit * power).find((round) => round >= value) ?? 10 * power;
}
