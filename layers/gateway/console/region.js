// A region: its range, its leader, and the Raft log of each of its peers.

import { actionsOf, showActions } from "./actions.js";
import { attribute, card, element, list, range, table, write } from "./elements.js";
import { logPicture } from "./logs.js";
import { messagePicture } from "./messages.js";
import { timeline } from "./moments.js";

const COLUMNS = [
  { name: "Store" },
  { name: "Role" },
  { name: "Term", kind: "number" },
  { name: "Vote", kind: "number rare" },
  { name: "First entry", kind: "number rare" },
  { name: "Applied", kind: "number" },
  { name: "Committed", kind: "number" },
  { name: "Last entry", kind: "number" },
  { name: "Try it", kind: "actions try" },
];

const UNKNOWN = "There is no such region. It may have been merged. The overview lists all regions.";

export function region(main, number) {
  const id = Number(number);
  const keys = element("span", { class: "range" });
  const heading = element("h1", {}, `Region ${id} `, keys);
  const leader = element("span", { role: "status" });
  const safe = element("span");
  const text = element("p", { class: "more-words" }, leader, " ", safe);
  const neighbours = element("nav", { class: "neighbours", "aria-label": "Neighbours" });
  const messages = messagePicture();
  const logs = logPicture();
  const peers = table("Peers", COLUMNS);
  const split = element("span", { class: "try" });
  const below = element("div", { class: "beside" }, neighbours, split);
  const [problemOfSplit, problem] = [0, 1].map(() => element("p", { class: "problem", role: "alert" }));
  let [said, frozen] = [[], []];
  let cutOff = new Set();
  const show = (moment, next) => {
    describe(moment.peers, leader, safe);
    messages.update(moments.isHeld() ? frozen : said, moment.peers, cutOff, next);
    logs.update(moment.peers);
    list(peers.body, moment.peers, (peer) => peer.store, peers.row, drawPeer);
  };
  // A paused page keeps the messages of that time.
  const moments = timeline(show, () => { frozen = said; });
  showActions(split, [{ name: "Split in the middle", path: `regions/${id}/split` }], problemOfSplit);
  main.append(
    element("section", { "aria-label": "Summary" }, heading, text, below, problemOfSplit),
    moments.whole,
    messages.whole,
    logs.whole,
    card("Peers", "as each store reports them", peers.whole, problem),
  );
  return {
    title: `Region ${id}`,
    view: `?region=${id}`,
    key: moments.key,
    update(state) {
      const found = state.get(`region/${id}`);
      const seen = state.all(`moment/${id}`);
      said = state.all(`said/${id}`).flat().sort((a, b) => a.at - b.at);
      cutOff = new Set(state.all("store").filter((store) => store.state === "cut-off").map((store) => store.id));
      main.classList.toggle("loading", !found || seen.length === 0);
      write(keys, found ? range(found) : "");
      split.hidden = !found;
      if (found) moments.update(seen);
      else write(leader, state.isKnown ? UNKNOWN : "Loading the region.");
      const free = found && emptiest(state.all("store"), found);
      for (const row of peers.body.children) drawActions(row.lastElementChild, state, found, free, problem);
      drawNeighbours(neighbours, state.get("neighbours") ?? []);
    },
  };
}

/** Describes the leader, and which writes are committed. */
function describe(peers, leader, safe) {
  const found = peers.find((peer) => peer.role === "leader");
  const nobody = "No leader responds. Reads and writes wait until the peers have elected one.";
  write(leader, found ? `Store ${found.store} leads in term ${found.term}.` : nobody);
  write(safe, found ? `Everything up to entry ${found.committed} is on a majority of disks.` : "");
}

function drawPeer(row, peer) {
  const vote = peer.vote ? `store ${peer.vote}` : "none";
  const said = [peer.role, peer.term, vote, peer.first, peer.applied, peer.committed, peer.last];
  const texts = [peer.store, ...(peer.role ? said : ["does not respond", "", "", "", "", "", ""])].map(String);
  texts.forEach((text, index) => write(row.children[index], text));
  attribute(row.children[1], "class", peer.role === null ? "state unresponsive" : `state ${peer.role}`);
}

/** Returns the store with the fewest replicas that could get one of this region. */
function emptiest(stores, region) {
  const free = stores.filter((store) => store.state === "up" && !region.stores.includes(store.id));
  return free.sort((a, b) => a.replicas - b.replicas)[0]?.id;
}

/** Shows a store's playground actions, and buttons that make it the leader or move its replica to a free store. */
function drawActions(cell, state, region, free, problem) {
  const id = Number(cell.parentElement.dataset.key);
  const store = state.get(`store/${id}`);
  const lead = { name: "Lead", label: `Lead from store ${id}`, path: `regions/${region?.id}/leader/${id}` };
  const mayLead = store?.state === "up" && region && region.leader !== id;
  const move = {
    key: "move",
    name: `Move to ${free}`,
    label: `Move the replica from store ${id} to store ${free}`,
    path: `regions/${region?.id}/move/${id}/${free}`,
  };
  const ofRegion = [...(mayLead ? [lead] : []), ...(free ? [move] : [])];
  showActions(cell, [...(store ? actionsOf(store) : []), ...ofRegion], problem);
}

function drawNeighbours(into, [previous, next]) {
  const links = [["Previous region", previous], ["Next region", next]].filter(([, region]) => region);
  const create = ([name, region]) => element("a", { href: `/regions/${region}` }, name);
  list(into, links, ([name, region]) => `${name} ${region}`, create, () => {});
}
