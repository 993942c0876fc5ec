// Looks up, writes and deletes keys, through the public data API: /v1/keys and /v1/raw.

import { attribute, card, count, element, list, table, write } from "./elements.js";

/** The number of keys in a list. */
const ROWS = 50;

/** The number of characters of a value that the list shows. */
const LETTERS = 300;

/** The URL selects raw or transactional keys. */
const isRaw = () => new URLSearchParams(location.search).has("raw");

/** Sends a request. The error says what happened, and what to do. */
async function send(method, parameters, body) {
  const path = isRaw() ? "/v1/raw" : "/v1/keys";
  const response = await fetch(`${path}?${new URLSearchParams(parameters)}`, { method, body });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({ detail: `the server returned status ${response.status}` }));
  throw new Error(problem.detail);
}

/** Returns the parameter that names the key of a pair. Keys that are not text are base64. */
const parameter = (pair) => (pair.key === undefined ? { key_base64: pair.key_base64 } : { key: pair.key });

/** Returns bytes that are not text as hexadecimal digits. */
function digits(base64) {
  const letters = atob(base64.replaceAll("-", "+").replaceAll("_", "/"));
  return [...letters].map((letter) => `\\x${letter.charCodeAt(0).toString(16).padStart(2, "0")}`).join("");
}

const keyOf = (pair) => pair.key ?? digits(pair.key_base64);
const valueOf = (pair) => pair.value ?? digits(pair.value_base64);

export function data(main) {
  const facts = element("p", { class: "more-words facts", role: "status" }, "Loading the keys.");
  const problem = element("p", { class: "problem", role: "alert" });
  const attempt = async (action) => {
    write(problem, "");
    try {
      await action();
    } catch (error) {
      write(problem, `${error.message.charAt(0).toUpperCase()}${error.message.slice(1)}.`);
    }
  };
  const editor = editorForm(async (pair, value) => {
    await send("PUT", parameter(pair), value);
    await keys.find();
    write(facts, `Wrote ${keyOf(pair)}.`);
  }, attempt);
  const keys = keyList(facts, editor, attempt);
  main.append(
    element("section", { "aria-label": "Summary" }, element("h1", {}, "Data"), facts, problem),
    element("div", { class: "columns" }, keys.whole, editor.whole),
  );
  attempt(keys.find);
  return { title: "Data", update() {} };
}

/** The list of keys with a prefix. The URL contains the prefix. */
function keyList(facts, editor, attempt) {
  const prefix = element("input", { id: "prefix", type: "search", autocomplete: "off", spellcheck: "false" });
  prefix.value = new URLSearchParams(location.search).get("prefix") ?? "";
  const form = element("form", { class: "find", role: "search" });
  const raw = element("input", { id: "raw", type: "checkbox", autocomplete: "off" });
  raw.checked = isRaw();
  const address = () => {
    const query = new URLSearchParams({ ...(prefix.value && { prefix: prefix.value }), ...(raw.checked && { raw: true }) });
    return `/data?${query}`.replace(/\?$/, "");
  };
  // A new page has no rows of the other kind, whose buttons would delete the wrong keys.
  raw.addEventListener("change", () => location.replace(address()));
  const kind = element("label", { class: "check" }, raw, "Raw keys");
  form.append(element("label", { for: "prefix" }, "Keys that start with"), prefix, kind, element("button", {}, "Find"));
  const columns = [{ name: "Key", kind: "key" }, { name: "Value", kind: "key" }, { name: "Delete", kind: "actions" }];
  const found = table("Keys", columns);
  found.whole.classList.add("keys");
  const next = element("button", { type: "button", class: "more" }, "Next keys");
  let cursor;

  const show = async (parameters) => {
    const page = await (await send("GET", { limit: ROWS, ...parameters })).json();
    cursor = page.next;
    next.hidden = !cursor;
    found.whole.hidden = page.pairs.length === 0;
    write(facts, describe(page, prefix.value, Boolean(parameters.cursor)));
    list(found.body, page.pairs, keyOf, found.row, (row, pair) => fill(row, pair));
  };
  const fill = (row, pair) => {
    const [key, value, actions] = row.children;
    const open = element("button", { type: "button", class: "plain", onclick: () => editor.open(pair) }, keyOf(pair));
    key.replaceChildren(open);
    const text = valueOf(pair);
    write(value, text.length > LETTERS ? `${text.slice(0, LETTERS)}…` : text);
    actions.replaceChildren(deletion(pair));
  };
  const deletion = (pair) => {
    const ask = element("button", { type: "button", "aria-label": `Delete ${keyOf(pair)}` }, "Delete");
    // The first click asks for confirmation, and the second one deletes.
    ask.addEventListener("click", () => {
      if (!ask.classList.contains("sure")) {
        ask.classList.add("sure");
        attribute(ask, "aria-label", `Really delete ${keyOf(pair)}`);
        write(ask, "Really?");
        return;
      }
      attempt(async () => {
        await send("DELETE", parameter(pair));
        await find();
        write(facts, `Deleted ${keyOf(pair)}.`);
      });
    });
    ask.addEventListener("blur", () => {
      ask.classList.remove("sure");
      attribute(ask, "aria-label", `Delete ${keyOf(pair)}`);
      write(ask, "Delete");
    });
    return ask;
  };
  const find = () => show(prefix.value ? { prefix: prefix.value } : {});

  form.addEventListener("submit", (event) => {
    event.preventDefault();
    history.replaceState(null, "", address());
    attempt(find);
  });
  next.addEventListener("click", () => attempt(() => show({ cursor })));
  return { whole: card("Keys", "press a key to change it", form, found.whole, next), find };
}

/** Returns the summary of a page of keys. */
function describe({ pairs, next }, prefix, isLater) {
  const kind = isRaw() ? "raw" : "transactional";
  if (pairs.length === 0) return prefix ? `No key starts with ${prefix}.` : `There are no ${kind} keys yet.`;
  const number = count(pairs.length, "key");
  const part = isLater ? `The next ${number}` : next ? `The first ${number}` : number;
  return prefix ? `${part} starting with ${prefix}.` : `${part}.`;
}

/** The form that writes a key. */
function editorForm(save, attempt) {
  const key = element("input", { id: "key", autocomplete: "off", spellcheck: "false", required: "" });
  const value = element("textarea", { id: "value", rows: 6, spellcheck: "false" });
  const form = element("form", { class: "editor" });
  form.append(
    element("label", { for: "key" }, "Key"),
    key,
    element("label", { for: "value" }, "Value"),
    value,
    element("button", { class: "main" }, "Write"),
  );
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    attempt(() => save({ key: key.value }, value.value));
  });
  return {
    whole: card("Write", "a new value replaces the old one", form),
    /** Shows a pair, if both are text. Other bytes cannot be typed. */
    open(pair) {
      attempt(async () => {
        if (pair.key === undefined || pair.value === undefined) {
          throw new Error("this key or value is not text; change it with tinykv-ctl");
        }
        key.value = pair.key;
        value.value = pair.value;
        // A browser changes line breaks in its fields, and would then write another key or value.
        if (key.value !== pair.key || value.value !== pair.value) {
          [key.value, value.value] = ["", ""];
          throw new Error("a browser cannot edit the line breaks of this key or value; change it with tinykv-ctl");
        }
        value.focus();
      });
    },
  };
}
