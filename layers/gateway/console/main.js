// Shows the page that belongs to the URL, and keeps it up to date.

import { Connection } from "./state.js";
import { attribute, time, write } from "./elements.js";
import { overview } from "./overview.js";
import { region } from "./region.js";
import { heat } from "./heat.js";
import { data } from "./data.js";

/**
 * A page is a function that fills `main`. It returns its title and its update function, and optionally the query for
 * the state that it shows and its keyboard handler.
 */
const pages = [
  [/^\/$/, overview],
  [/^\/regions\/(\d+)$/, region],
  [/^\/heat$/, heat],
  [/^\/data$/, data],
];

const main = document.getElementById("main");
const status = document.getElementById("connection");
const signOut = document.getElementById("sign-out");
let page;
let isDrawing = false;

const connection = new Connection(draw, showStatus);

function draw() {
  if (isDrawing) return;
  isDrawing = true;
  requestAnimationFrame(() => {
    isDrawing = false;
    update();
  });
}

function update() {
  main.classList.toggle("playground", Boolean(connection.state.get("actions")));
  page.update(connection.state);
}

let seen = Date.now();

function showStatus(isLive) {
  if (isLive) seen = Date.now();
  else checkSession();
  document.body.className = isLive ? "live" : "lost";
  write(status, isLive ? "Live" : `Disconnected. This is the state of ${time(seen)}. Connecting again.`);
}

/** Shows the sign-out button during a session, and asks for the token again when the session has ended. */
async function checkSession() {
  if (location.protocol !== "https:") return;
  const response = await fetch("/session", { cache: "no-store" }).catch(() => undefined);
  if (response?.status === 401) location.reload();
  signOut.hidden = !response?.ok;
}

function open(isNew) {
  for (const [pattern, create] of pages) {
    const found = pattern.exec(location.pathname);
    if (!found) continue;
    main.replaceChildren();
    main.className = "";
    page = create(main, ...found.slice(1));
    break;
  }
  document.title = `${page.title} · TinyKV`;
  for (const link of document.querySelectorAll("nav a")) {
    attribute(link, "aria-current", link.pathname === location.pathname && "page");
  }
  if (isNew) {
    scrollTo(0, 0);
    main.focus({ preventScroll: true });
  }
  update();
  connection.watch(page.view ?? "");
}

document.addEventListener("click", (event) => {
  const link = event.target.closest("a[href^='/']");
  const isPlain = event.button === 0 && !event.metaKey && !event.ctrlKey && !event.shiftKey && !event.altKey;
  if (!link || !isPlain) return;
  event.preventDefault();
  if (link.href !== location.href) history.pushState(null, "", link.href);
  open(true);
});
document.addEventListener("keydown", (event) => {
  if (!event.metaKey && !event.ctrlKey && !event.shiftKey && !event.altKey) page.key?.(event);
});
signOut.addEventListener("click", () => fetch("/session", { method: "DELETE" }).then(checkSession));
addEventListener("popstate", () => open(false));
open(false);
checkSession();
