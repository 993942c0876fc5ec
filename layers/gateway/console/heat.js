// The page "Heat": which keys are read and written, now and in the last hour.

import { attribute, card, count, element, list, number, table, write } from "./elements.js";
import { heatMap } from "./heatmap.js";

export function heat(main) {
  const heading = element("h1", {}, "Loading the heat map.");
  const text = element("p", { class: "more-words" });
  const map = heatMap();
  const hottest = hottestTable();
  main.append(element("section", { "aria-label": "Summary" }, heading, text), map.whole, hottest.whole);
  main.classList.add("loading");
  const load = async () => {
    // A failed request is retried when the charts get their next point.
    const response = await fetch("/console/heat").catch(() => undefined);
    const found = response?.ok && (await response.json());
    if (!found) return;
    if (found.columns.length === 0) {
      write(text, "The first data arrives in 10 seconds.");
      return;
    }
    main.classList.remove("loading");
    const sentences = describe(found);
    write(heading, sentences[0]);
    write(text, sentences[1]);
    map.update(found);
    hottest.update(found.hottest);
  };
  let last = null;
  return {
    title: "Heat",
    update(state) {
      // The charts get a point when the stores have reported their load. Only then can the map have changed.
      const point = state.all("point").at(-1)?.at;
      if (!state.isKnown || point === last) return;
      last = point;
      load();
    },
  };
}

/** Returns in two sentences where the requests go. */
function describe({ hottest: [first], regions, requests }) {
  if (!first || requests === 0) return ["There are no requests now.", "The map shows earlier requests."];
  const all = `The stores get ${number(requests)} requests per second.`;
  const share = (first.reads + first.writes) / requests;
  if (regions === 1) return [`Region ${first.region} gets all requests.`, all];
  if (share < 0.5) return [`The requests are spread over ${count(regions, "region")}.`, all];
  const advice = "If one store cannot serve them all, split the region between its hot keys.";
  return [`Region ${first.region} gets ${Math.round(share * 100)} % of the requests.`, `${all} ${advice}`];
}

function hottestTable() {
  const hottest = table("Hottest regions", [
    { name: "Region", kind: "id" },
    { name: "From", kind: "key" },
    { name: "To", kind: "key" },
    { name: "Reads/s", kind: "number" },
    { name: "Writes/s", kind: "number" },
  ]);
  const nothing = element("p", { class: "nothing" }, "No region has requests.");
  const row = ({ region }) => {
    const created = hottest.row();
    created.firstElementChild.append(element("a", { href: `/regions/${region}` }, String(region)));
    return created;
  };
  return {
    whole: card("Hottest regions", "now", hottest.whole, nothing),
    update(regions) {
      nothing.hidden = regions.length > 0;
      list(hottest.body, regions, ({ region }) => region, row, (row, { start, end, reads, writes }) => {
        const texts = [start || "the first key", end || "the last key", number(reads), number(writes)];
        texts.forEach((text, index) => write(row.children[index + 1], text));
        attribute(row.children[1], "class", start ? "key" : "key edge");
        attribute(row.children[2], "class", end ? "key" : "key edge");
      });
    },
  };
}
