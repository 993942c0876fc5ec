// The Raft logs of a region: each row is a store, and each cell is an entry.

import { attribute, card, element, list, write } from "./elements.js";

/** The number of log entries in the diagram. The style sheet has as many columns. */
const ENTRIES = 16;

/** The number of entries that leaves room for a note beside them. */
const ENTRIES_WITH_NOTE = 10;

const LEGEND = [["applied", "applied"], ["committed", "committed"], ["appended", "not known to be committed"]];

/** Creates the diagram of the latest log entries. `noun` is the label of a row. */
export function logPicture(noun = "store", showsSnapshots = false) {
  const rows = element("ol", { class: "logs" });
  const legend = element("ul", { class: "legend", "aria-label": "Legend" });
  const kinds = showsSnapshots ? [["gone", "in a snapshot"], ...LEGEND] : LEGEND;
  for (const [kind, text] of kinds) legend.append(element("li", {}, element("i", { class: `entry ${kind}` }), text));
  const whole = card("The logs", "the latest entries", rows);
  whole.firstElementChild.append(legend);
  const create = () => element("li", {}, element("span"), element("ol", { class: "entries" }), element("em"));
  return {
    whole,
    /** Shows the end of the logs, or the entries around the index `named`. A peer with a `name` is the disk of another one. */
    update(peers, named = NaN) {
      const last = Math.max(...peers.map((peer) => peer.last ?? 0));
      const first = showsSnapshots ? 1 : Math.min(...peers.map((peer) => peer.first || last));
      const start = Math.max(Math.min(last - ENTRIES + 1, named ? named - ENTRIES / 2 : Infinity), first);
      const range = { start, end: Math.min(last, start + ENTRIES - 1), named };
      list(rows, peers, (peer) => `${peer.store} ${peer.name}`, create, (row, peer) => drawLog(row, peer, range, noun));
    },
  };
}

/** Returns the state of a log entry on a peer. */
function kindOf(entry, peer) {
  if (entry < peer.first) return "gone";
  if (peer.role === null) return "old";
  if (peer.name) return "saved";
  if (entry <= peer.applied) return "applied";
  return entry <= peer.committed ? "committed" : "appended";
}

function drawLog(row, peer, { start, end, named }, noun) {
  const [name, entries, note] = row.children;
  write(name, peer.name ?? `${noun} ${peer.store}`);
  row.classList.toggle("named", Boolean(peer.isNamed));
  const numbers = [];
  for (let entry = start; entry <= Math.min(peer.last ?? 0, end); entry += 1) numbers.push(entry);
  list(entries, numbers, (entry) => entry, () => element("li"), (cell, entry) => {
    // Terms are only known in a simulation. They are listed from the last entry backwards.
    const term = peer.terms?.[peer.last - entry];
    write(cell, term === undefined ? String(entry) : `${entry}\nt${term}`);
    attribute(cell, "class", `entry ${kindOf(entry, peer)}${entry === named ? " named" : ""}`);
  });
  const isBehind = peer.role === null;
  note.style.setProperty("--entries", numbers.length);
  note.classList.toggle("beside", numbers.length <= ENTRIES_WITH_NOTE);
  const place = numbers.length > 0 ? "stopped here" : "does not respond";
  write(note, isBehind ? `${place}; catches up when it is back` : "");
}
