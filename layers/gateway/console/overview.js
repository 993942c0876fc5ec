// The first page: the health of the cluster, and the diagram of its regions.

import { actionsOf, showActions } from "./actions.js";
import { attribute, bytes, card, count, element, list, number, pager, table, time, write } from "./elements.js";
import { loadCharts } from "./charts.js";
import { keyOf, keySpace, linkOf } from "./keyspace.js";

/** The numbers of rows that the tables show at first, and that each press of their buttons adds. */
const [STORES, REGIONS] = [16, 50];

export function overview(main) {
  const title = element("span");
  const text = element("span");
  const heading = element("h1", {}, title, " ", text);
  const advice = element("span");
  const scheduling = element("span");
  const facts = element("span", { class: "facts" });
  const more = element("p", { class: "more-words" }, advice, " ", scheduling, " ", facts);
  const picture = keySpace();
  const charts = loadCharts();
  const stores = storeTable();
  const regions = regionTable();
  const activity = activityList();
  const schedulers = element("p");
  const gateways = element("p");
  const garbage = element("p");
  main.append(
    element("section", { "aria-label": "Summary", role: "status" }, heading, more),
    picture.whole,
    stores.whole,
    element("div", { class: "thirds" }, ...charts.cards, activity.whole),
    card("Schedulers", "", schedulers),
    card("Gateways", "", gateways),
    card("Garbage collection", "", garbage),
    regions.whole,
  );

  return {
    title: "Overview",
    // The query names the range that the page shows.
    view: location.search,
    update(state) {
      main.classList.toggle("loading", !state.isKnown);
      const assessment = state.get("assessment") ?? { title: "Loading the cluster.", text: "", advice: "" };
      attribute(title, "class", assessment.level);
      write(title, assessment.title);
      write(text, assessment.text);
      write(advice, assessment.advice);
      write(scheduling, assessment.scheduling ?? "");
      write(facts, describe(state));
      write(schedulers, state.get("schedulers")?.join(" ") ?? "");
      write(gateways, state.get("gateways")?.join(" ") || "No separate gateway has registered.");
      write(garbage, state.get("garbage") ?? "The scheduler has not reported yet.");
      picture.update(state);
      charts.update(state);
      stores.update(state);
      regions.update(state);
      activity.update(state);
    },
  };
}

/** Returns the numbers behind the health summary. */
function describe(state) {
  const [regions, fewest, most] = state.get("regions") ?? [0];
  const stores = count(state.all("store").length, "store");
  if (regions === 0) return state.isKnown ? `${stores}.` : "";
  const each = fewest === most ? count(most, "replica") : `${fewest} to ${most} replicas`;
  const rest = state.get("complete") ? "" : " There are more regions, which the console does not show.";
  return `${stores}, ${count(regions, "region")} with ${each}${regions > 1 ? " each" : ""}.${rest}`;
}

const STATES = {
  up: "up",
  slow: "slow",
  disconnected: "no heartbeats",
  "cut-off": "cut off",
  stalled: "no progress",
  unresponsive: "no response",
  stopped: "stopped",
  leaving: "being removed",
};

/** The actions that start and stop the playground's workload. */
const START = { key: "load", name: "Run a load", path: "load/start" };
const STOP = { key: "load", name: "Stop the load", path: "load/stop" };

/** The action that starts one more store. */
const ADD = { name: "Add a store", path: "stores/add" };

function storeTable() {
  const columns = [
    { name: "Store", kind: "id" },
    { name: "Address" },
    { name: "State", kind: "state-column" },
    { name: "Leaders", kind: "number" },
    { name: "Regions", kind: "number" },
    { name: "Requests/s", kind: "number load" },
    { name: "Latency", kind: "number load" },
    { name: "Disk", kind: "disk" },
    { name: "Try it", kind: "actions try" },
  ];
  const stores = table("Stores", columns);
  const problem = element("p", { class: "problem", role: "alert" });
  const load = element("span", { class: "beside try" });
  const more = pager(STORES, () => update(last));
  let last;
  const whole = card("Stores", "", stores.whole, more.button, problem);
  whole.firstElementChild.append(load);
  const row = () => {
    const created = stores.row();
    created.children[7].append(element("meter", { min: 0, max: 1, high: 0.95 }), element("span"));
    return created;
  };
  const update = (state) => {
    last = state;
    showActions(load, [state.get("has_load") ? STOP : START, ADD], problem);
    const all = state.all("store");
    // A long table begins with the stores that need attention.
    if (all.length > STORES) all.sort((a, b) => (a.state === "up") - (b.state === "up"));
    list(stores.body, more.cut(all), (store) => store.id, row, (row, store) => {
      const [id, address, status, leaders, peers, requests, latency, disk, actions] = row.children;
      write(id, String(store.id));
      write(address, store.address);
      write(status, STATES[store.state]);
      attribute(status, "class", `state-column state ${store.state}`);
      write(leaders, store.leaders.toLocaleString("en"));
      write(peers, store.replicas.toLocaleString("en"));
      fillLoad(requests, latency, state.get(`load/${store.id}`));
      fillDisk(disk, store);
      showActions(actions, actionsOf(store), problem);
    });
  };
  return { whole, update };
}

/** Shows the load of a store. A store that does not respond has none. */
function fillLoad(requests, latency, load) {
  const slowest = load && Math.max(load.read_latency, load.write_latency) / 1000;
  write(requests, load ? number(load.reads + load.writes) : "");
  write(latency, slowest ? `${number(slowest)} ms` : "");
}

function fillDisk(cell, { capacity, available }) {
  const [meter, text] = cell.children;
  const used = capacity ? 1 - available / capacity : 0;
  meter.value = used;
  attribute(meter, "aria-label", "used part of the disk");
  write(text, capacity ? `${Math.round(used * 100)} %` : "unknown");
  attribute(cell, "title", capacity ? `${bytes(available)} of ${bytes(capacity)} are free` : undefined);
}

function regionTable() {
  const columns = [
    { name: "Region", kind: "id" },
    { name: "From", kind: "key" },
    { name: "To", kind: "key" },
    { name: "Leader" },
    { name: "Stores" },
  ];
  const regions = table("Regions", columns);
  const more = pager(REGIONS, () => update(last));
  let last;
  const row = () => {
    const created = regions.row();
    created.firstElementChild.append(element("a"));
    return created;
  };
  const update = (state) => {
    last = state;
    const all = [...state.regions(), ...state.spans()];
    list(regions.body, more.cut(all), keyOf, row, (row, shown) => {
      const [name, start, end, leader, stores] = row.children;
      attribute(name.firstElementChild, "href", linkOf(shown));
      write(name.firstElementChild, shown.id ? String(shown.id) : count(shown.regions, "region"));
      write(start, shown.start || "the first key");
      attribute(start, "class", shown.start ? "key" : "key edge");
      write(end, shown.end || "the last key");
      attribute(end, "class", shown.end ? "key" : "key edge");
      const texts = shown.id ? describeRegion(shown) : describeSpan(shown, state.all("store"));
      write(leader, texts[0]);
      write(stores, texts[1]);
    });
  };
  const whole = card("Regions", "in key order", regions.whole, more.button);
  whole.firstElementChild.append(finder());
  return { whole, update };
}

function describeRegion({ leader, is_electing, stores }) {
  const nobody = is_electing ? "being elected" : "not reported yet";
  return [leader === null ? nobody : `store ${leader}`, stores.join(", ")];
}

function describeSpan({ regions, leaderless, replicas }, stores) {
  const used = stores.filter((_, place) => replicas[place] > 0).length;
  return [leaderless > 0 ? `${count(leaderless, "region")} without` : `${regions} of ${regions}`, `${used} of ${stores.length}`];
}

/** Creates a search field that opens the region of a key. */
function finder() {
  const input = element("input", { type: "search", placeholder: "Key", "aria-label": "Find the region of a key" });
  const raw = element("input", { type: "checkbox" });
  const onsubmit = async (event) => {
    event.preventDefault();
    const response = await fetch(`/console/region?${new URLSearchParams({ key: input.value, raw: raw.checked })}`);
    if (response.ok) location.assign(`/regions/${await response.text()}`);
  };
  const kind = element("label", { class: "check" }, raw, "Raw");
  return element("form", { class: "finder", onsubmit }, input, kind, element("button", {}, "Find"));
}

function activityList() {
  const entries = element("ol", { class: "activity" });
  const nothing = element("p", { class: "nothing" }, "Nothing has changed since you opened this page.");
  const create = (entry) => element("li", {}, element("time", {}, time(entry.at)), element("span", {}, entry.text));
  return {
    whole: card("Activity", "newest first", entries, nothing),
    update(state) {
      const all = state.all("activity").reverse();
      nothing.hidden = all.length > 0;
      list(entries, all, (entry) => entry.number, create, () => {});
    },
  };
}
