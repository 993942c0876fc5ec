// A simulated run: a lane for each store, a slider, and the messages, logs and events at the chosen step.

import { card, count, element, write } from "./elements.js";
import { logPicture } from "./logs.js";
import { messagePicture } from "./messages.js";

/** The number of events in the list. */
const EVENTS_SHOWN = 30;

/** A longer row of the table is not repeated in the list of events. */
const ROW_CHARS_MAX = 200;

/** Maximum number of messages to draw. */
const MESSAGES_SHOWN = 64;

/** The text of `raft::Status`. Without a match, the peer is "down" or "removed". */
const STATUS = /^\d+ (\w+) t(\d+).*? log=(\d+)\.\.(\d+) commit=(\d+) applied=(\d+)/;

/** An entry in the text of a violation. */
const ENTRY = /(\d+)@\d+|(?:entry|index) (\d+)/i;

/** A node in the text of a violation. */
const NODE = /\bnode (\d+)/gi;

/** The kind of a message, by the text of `raft::Message`, or by the usual words in a student's own type. All others are drawn like heartbeats. */
const BODIES = [
  ["rejected", /\b(reject|vote no)|(granted|success): false/i],
  ["accepted", /\b(accept|vote yes)|(granted|success): true/i],
  ["vote", /^((pre-)?vote|timeout-now)|\brequestvote/i],
  ["entries", /\b(append|(install)?snapshot)(?!.*entries: \[\])/i],
];

const seconds = (microseconds) => `${(microseconds / 1e6).toFixed(4)} s`;

/** Returns how many of the events, which are in order, are not after a step. */
function upTo(events, step) {
  let [low, high] = [0, events.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (events[middle].step <= step) low = middle + 1;
    else high = middle;
  }
  return low;
}

function parse([at, text, kind, region, store, more, firstSaved], step) {
  const event = { at, text, kind, region: region ?? undefined, store, step };
  if (kind === "save") return { ...event, first: firstSaved, last: firstSaved + more.length - 1, terms: more };
  if (kind === "lane") return { ...event, look: more };
  if (kind !== "peer") return { ...event, to: more };
  const [, role = text, ...numbers] = STATUS.exec(text) ?? [];
  const [term, first, last, committed, applied] = numbers.map(Number);
  return { ...event, role, term, first, last, committed, applied, terms: more };
}

/** Groups the events of a region for the diagrams. */
function regionOf(all, id) {
  const events = all.filter(({ kind, region }) => kind !== "lane" && (region === undefined || region === id));
  const peers = Map.groupBy(events.filter(({ kind }) => kind === "peer"), ({ store }) => store);
  const stores = [...peers].sort(([a], [b]) => a - b).map(([store, states]) => {
    const isNew = ({ role, term }, index) => role !== states[index - 1]?.role || term !== states[index - 1].term;
    const disks = events.filter((event) => event.kind === "save" && event.store === store);
    return { store, states, disks, changes: states.filter(isNew) };
  });
  return {
    events,
    stores,
    withoutWork: events.filter(({ kind }) => kind !== "work"),
    messages: events.filter(({ to }) => to !== undefined),
    faults: events.filter(({ kind }) => kind === "fault" || kind === "violation"),
    keys: [...Map.groupBy(events.filter(({ kind }) => kind === "key"), ({ store }) => store).values()],
    lanes: [...Map.groupBy(all.filter(({ kind }) => kind === "lane"), ({ store }) => store)],
    changes: stores.flatMap(({ changes }) => changes).sort((a, b) => a.step - b.step),
  };
}

/** Converts a message to the console's format. */
function drawnMessage({ at, text, kind, store, to }) {
  const body = text.replace(/^\d+ -> \d+ (t\d+ )?/, "");
  const found = BODIES.find(([, pattern]) => pattern.test(body));
  return { at, text, from: store, to, kind: found?.[0] ?? "heartbeat", isLost: kind === "lost" };
}

/** Converts a peer and its disk to the console's format. A peer that is down shows its last log. */
function drawnPeer({ store, states, disks }, step, namedNodes) {
  const known = upTo(states, step);
  const state = states[known - 1];
  if (!state || state.role === "removed") return [];
  const memory = state.role === "down" ? { ...states[known - 2], store, role: null, text: "down" } : state;
  const disk = disks[upTo(disks, step) - 1];
  // A status begins with the id of the node, which need not be that of its store.
  const isNamed = namedNodes.includes(parseInt(state.role === "down" ? states[known - 2]?.text : state.text));
  // Only the end of a disk's log is recorded, so what comes before it need not be in a snapshot.
  const rows = disk ? [memory, { ...disk, first: Math.min(disk.first, memory.first), name: "its disk" }] : [memory];
  return rows.map((row) => ({ ...row, isNamed }));
}

/** Returns the names and the lanes of a region. `last` is the last step. */
function lanesOf(region, noun, last, go) {
  const part = (kind, from, to, title, text = "") => {
    const style = `left: ${(100 * from) / last}%; width: ${(100 * (to - from)) / last}%`;
    return element("i", { class: kind, style, title }, (to - from) / last > 0.025 ? text : "");
  };
  const lane = (name, parts) => {
    const onclick = ({ clientX, currentTarget }) => {
      const { left, width } = currentTarget.getBoundingClientRect();
      go(Math.round(((clientX - left) / width) * last));
    };
    return [element("span", {}, name), element("div", { class: "lane", onclick }, ...parts)];
  };
  const stores = region.stores.flatMap(({ store, changes }) => {
    const parts = changes.map(({ role, term, step }, index) => {
      const label = term === undefined ? "" : `t${term}`;
      return part(role, step, changes[index + 1]?.step ?? last, `${role} ${label}`, label);
    });
    return lane(`${noun} ${store}`, parts);
  });
  const others = region.lanes.flatMap(([name, looks]) => {
    return lane(name, looks.map(({ look, text, step }, index) => part(look, index === 0 ? 0 : step, looks[index + 1]?.step ?? last, text, text)));
  });
  return [...stores, ...others, ...lane("faults", region.faults.map(({ kind, step, text }) => part(kind, step, step, text)))];
}

/** Formats an event as text. */
function wordsOf({ kind, text, store, to }, noun) {
  if (kind === "peer") return `${noun} ${store} is now: ${text}`;
  if (kind === "save") return `${noun} ${store} saves: ${text}`;
  if (kind === "key") return text.length > ROW_CHARS_MAX ? `${store} changes` : `${store} is now: ${text.replaceAll("\n", "; ")}`;
  if (to === undefined) return text;
  return `${kind === "lost" ? "lost: " : ""}${store} → ${to} ${text.replace(/^\d+ -> \d+ /, "")}`;
}

/** Returns the heading: the result of the run, and how to replay it. */
function summaryOf({ headline, replay, dropped }) {
  const [first, ...details] = headline.split("\n");
  const earlier = dropped > 0 ? ` The page leaves out the first ${count(dropped, "event")}.` : "";
  return element(
    "section",
    { "aria-label": "Summary" },
    element("h1", {}, first),
    ...details.map((line) => element("p", { class: "more-words" }, line)),
    element("p", { class: "more-words facts" }, "Replay with ", element("code", {}, replay), `.${earlier}`),
  );
}

function show() {
  // The last line is empty, or was cut off. The lines of a log may have been added late.
  const [run, ...rows] = document.getElementById("record").text.split("\n").slice(1, -1).map((line) => JSON.parse(line));
  const all = rows.sort(([a], [b]) => a - b).map(parse);
  const last = Math.max(all.length - 1, 1);
  const ids = [...new Set(all.filter(({ kind }) => kind === "peer").map(({ region }) => region))].sort((a, b) => a - b);
  const named = Number(/region (\d+)/.exec(run.headline)?.[1]);
  const entry = Number(ENTRY.exec(run.headline)?.slice(1).find(Boolean));
  const namedNodes = [...run.headline.matchAll(NODE)].map(([, id]) => Number(id));
  // A run ends at its first violation.
  let [region, step] = [undefined, all.findLastIndex(({ at }) => at <= (run.opensAt ?? Infinity))];

  const slider = element("input", { type: "range", max: last, "aria-label": "Step", oninput: () => go(slider.valueAsNumber) });
  const choice = element("select", { onchange: () => choose() }, ...ids.map((id) => element("option", {}, String(id))));
  const withWork = element("input", { type: "checkbox", onchange: () => go(step) });
  const listed = () => (withWork.checked ? region.events : region.withoutWork);
  const jumps = [["event", listed], ["role or term", () => region.changes], ["fault", () => region.faults]];
  if (ids.length === 0) jumps.splice(1, 1);
  const buttons = jumps.flatMap(([name, events]) => {
    const button = (text, label, index) => {
      const onclick = () => go(events()[index()]?.step ?? step);
      return element("button", { type: "button", "aria-label": `${label} ${name}`, onclick }, text);
    };
    return [button(`← ${name}`, "Previous", () => upTo(events(), step - 1) - 1), button("→", "Next", () => upTo(events(), step))];
  });
  const [lanes, place] = [element("div", { class: "lanes" }), element("p", { role: "status" })];
  const timeline = card(ids.length > 0 ? "Roles and terms" : "Steps", "", lanes, element("div", { class: "steps" }, ...buttons, place));
  const roles = ["leader", "candidate", "follower", "down"].map((role) => element("li", {}, element("i", { class: role }), role));
  timeline.firstElementChild.append(
    element("label", { hidden: ids.length < 2 }, "region ", choice),
    element("ul", { class: "legend", "aria-label": "Legend", hidden: ids.length === 0 }, ...roles),
  );
  const [messages, logs] = [messagePicture(run.noun, seconds, true), logPicture(run.noun, true)];
  const [statuses, events] = [element("tbody"), element("ol", { class: "events" })];
  const happened = card("Events", "the latest first", events);
  happened.firstElementChild.append(element("label", { class: "check" }, withWork, "ticks and threads"));
  const table = element("table", { class: "statuses" }, statuses);
  const cards = ids.length > 0 ? [logs.whole, messages.whole, card("Peers", "a leader also shows its followers", table)] : [card(`${run.noun[0].toUpperCase()}${run.noun.slice(1)}s`, "", table)];
  const columns = element("div", { class: "columns" }, element("div", {}, ...cards), happened);

  function go(to) {
    step = Math.min(Math.max(to, 0), last);
    slider.value = step;
    lanes.style.setProperty("--step", step / last);
    write(place, `Step ${step.toLocaleString("en")} of ${last.toLocaleString("en")}, at ${seconds(all[step]?.at ?? 0)}`);
    const latest = (some, most) => some.slice(Math.max(upTo(some, step) - most, 0), upTo(some, step));
    const states = region.stores.flatMap((store) => drawnPeer(store, step, namedNodes));
    messages.update(latest(region.messages, MESSAGES_SHOWN).map(drawnMessage), region.stores, new Set());
    logs.update(states, entry);
    const keys = region.keys.flatMap((versions) => latest(versions, 1));
    const label = ({ kind, store, name }) => name ?? (kind === "key" ? store : `${run.noun} ${store}`);
    const status = (state) => element("tr", {}, element("td", {}, label(state)), element("td", {}, state.text));
    statuses.replaceChildren(...[...states, ...keys].map(status));
    const line = (event) => {
      const parts = [element("time", {}, seconds(event.at)), element("span", { class: event.kind }, wordsOf(event, run.noun))];
      return element("li", { onclick: () => go(event.step) }, ...parts);
    };
    events.replaceChildren(...latest(listed(), EVENTS_SHOWN).reverse().map(line));
  }

  function choose() {
    region = regionOf(all, Number(choice.value));
    lanes.replaceChildren(...lanesOf(region, run.noun, last, go), slider);
    go(step);
  }

  document.title = run.name;
  document.querySelector("main").append(summaryOf(run), timeline, columns);
  choice.value = ids.includes(named) ? named : all.findLast(({ kind }) => kind === "peer")?.region;
  choose();
}
