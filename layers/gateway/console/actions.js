// The buttons of a playground, which change its stores and regions.

import { attribute, element, list, write } from "./elements.js";

const OF_RUNNING = [["kill", "Kill"], ["pause", "Pause"], ["slow-down", "Slow down"], ["cut-off", "Cut off"]];

/** Actions that undo each other share a button. */
const UNDONE = { restart: "kill", resume: "pause", "speed-up": "slow-down", connect: "cut-off" };

/** The actions for each state of a store: the request path, and the label. */
const ACTIONS = {
  up: OF_RUNNING,
  leaving: OF_RUNNING,
  disconnected: OF_RUNNING,
  stalled: OF_RUNNING,
  slow: [["kill", "Kill"], ["speed-up", "Speed up"]],
  "cut-off": [["kill", "Kill"], ["connect", "Connect"]],
  unresponsive: [["kill", "Kill"], ["resume", "Resume"]],
  stopped: [["restart", "Restart"]],
};

/** Returns the actions that are available for a store. */
export function actionsOf(store) {
  return ACTIONS[store.state].map(([action, name]) => {
    const key = UNDONE[action] ?? action;
    return { key, name, label: `${name} store ${store.id}`, path: `stores/${store.id}/${action}` };
  });
}

/** Shows a button for each action. `problem` is the element for an error. */
export function showActions(into, actions, problem) {
  const create = () => {
    const button = element("button", { type: "button" });
    // Ignores the second click of a double click, because the button may have another action by then.
    button.addEventListener("click", ({ detail }) => detail < 2 && act(button, problem));
    return button;
  };
  // A button that gets another action keeps the focus.
  list(into, actions, ({ key, path }) => key ?? path, create, (button, { name, label, path }) => {
    write(button, name);
    attribute(button, "aria-label", label);
    button.dataset.path = path;
  });
}

/** Sends the action of a button to the playground, and waits until it is done. */
async function act(button, problem) {
  if (button.ariaBusy) return;
  write(problem, "");
  attribute(button, "aria-busy", true);
  try {
    const headers = { "X-TinyKV-Console": "1" };
    const response = await fetch(`/console/${button.dataset.path}`, { method: "POST", headers });
    if (!response.ok) throw new Error(await response.text());
  } catch (error) {
    write(problem, `${error.message.charAt(0).toUpperCase()}${error.message.slice(1)}.`);
  }
  attribute(button, "aria-busy", false);
}
