// The Raft messages of a region: each row is a store, and each message is a line to the right.

import { attribute, card, element, exactTime, list, shape, write } from "./elements.js";

/** The number of columns. Each message has one. */
const COLUMNS = 48;

/** The gap between two messages, in microseconds, from which a pause is drawn, and its width in columns. */
const [PAUSE, PAUSE_COLUMNS] = [20_000, 2];

/** The size of the SVG view box. The style sheet scales it. */
const [WIDTH, HEIGHT] = [1000, 100];

const KINDS = ["entries", "heartbeat", "vote", "accepted", "rejected"];

/** The number of messages that are also listed as text. */
const ROWS = 20;

/** `noun` is the label of a row, and `clock` formats a time in microseconds. With `fills`, a few messages use the whole width. */
export function messagePicture(noun = "store", clock = (at) => exactTime(Math.floor(at / 1000)), fills = false) {
  const names = element("ol");
  const drawing = shape("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none" });
  const path = (name) => drawing.appendChild(shape("path", { class: name }));
  const stores = path("store");
  const lines = new Map(KINDS.map((kind) => [kind, [path(`is-${kind}`), path(`end is-${kind}`)]]));
  const rows = element("ol", { class: "words" });
  const words = element("details", {}, element("summary", {}, `The last ${ROWS} messages as text`), rows);
  const picture = element("div", { class: "messages", "aria-hidden": true }, names, drawing);
  const whole = card("Messages", "in their order; a gap is a pause", picture, words);
  const legend = element("ul", { class: "legend", "aria-label": "Legend" });
  legend.append(...KINDS.map((kind) => element("li", {}, element("i", { class: `line is-${kind}` }), kind)));
  whole.firstElementChild.append(legend);
  let spell = () => {};
  words.addEventListener("toggle", () => spell());

  return {
    whole,
    /**
     * Shows the last messages before a time, if there is one. `all` has all messages in their order. Those to a store in
     * `cutOff` do not arrive.
     */
    update(all, peers, cutOff, end = Infinity) {
      const messages = all.filter((it) => it.at < end * 1000);
      const heights = new Map(peers.map(({ store }, row) => [store, ((row + 0.5) / peers.length) * HEIGHT]));
      const placed = arrange(messages.filter(({ from, to }) => heights.has(from) && heights.has(to)));
      const lost = lastMessageTimes(peers.filter((peer) => peer.role === null || cutOff.has(peer.store)), messages);
      const columns = fills ? (placed.at(-1)?.[1] ?? 1) : COLUMNS;
      const x = (column) => ((1 - column / columns) * WIDTH).toFixed(1);
      list(names, peers, (peer) => peer.store, () => element("li"), (name, { store }) => write(name, `${noun} ${store}`));
      attribute(stores, "d", [...heights.values()].map((y) => `M0,${y}H${WIDTH}`).join(""));
      for (const [kind, [line, dots]] of lines) {
        const shown = placed.filter(([it]) => it.kind === kind);
        const end = ({ to }, column) => `${x(column - 1)},${heights.get(to)}`;
        const draw = ([it, column]) => `M${x(column)},${heights.get(it.from)}L${end(it, column)}`;
        attribute(line, "d", shown.map(draw).join(""));
        const arrived = shown.filter(([it]) => !it.isLost && !(it.at > lost.get(it.to)));
        attribute(dots, "d", arrived.map(([it, column]) => `M${end(it, column)}h0`).join(""));
      }
      spell = () => {
        if (!words.open) return;
        rows.replaceChildren(...messages.slice(-ROWS).reverse().map((it) => spellOut(it, noun, clock)));
      };
      spell();
    },
  };
}

/** Returns when each of these stores has sent its last message. Nobody knows whether later ones reached it. */
function lastMessageTimes(unresponsive, messages) {
  return new Map(unresponsive.map(({ store }) => [store, messages.findLast(({ from }) => from === store)?.at ?? 0]));
}

/** Returns the latest messages for which there is room, each with its column from the right. */
function arrange(messages) {
  const placed = [];
  let column = 1;
  for (let index = messages.length - 1; index >= 0; index -= 1) {
    if (messages[index + 1]?.at - messages[index].at > PAUSE) column += PAUSE_COLUMNS;
    if (column > COLUMNS) break;
    placed.push([messages[index], column]);
    column += 1;
  }
  return placed;
}

/** Describes a message. */
function spellOut({ at, from, to, text }, noun, clock) {
  const said = `${noun} ${from} to ${noun} ${to}: ${text}`;
  return element("li", {}, element("time", {}, clock(at)), element("span", {}, said));
}
