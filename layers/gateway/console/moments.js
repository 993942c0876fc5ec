// The history of a region. A moment is a sample in which something changed. The user can pause, and step through them.

import { attribute, card, element, exactTime, write } from "./elements.js";

/** The keyboard shortcuts of the whole page. */
const KEYS = { ArrowLeft: "back", ArrowRight: "forward", Escape: "pause" };

/**
 * Creates the buttons. `show` draws the moment that the page shows, and gets the time of the next one. `freeze` is called
 * when somebody pauses.
 */
export function timeline(show, freeze) {
  let all = [];
  /** The moment at which the user has paused. The page keeps it, even if the server has forgotten it. */
  let held;

  const shown = () => held ?? all.at(-1);
  const hold = (moment) => {
    if (!held) freeze();
    held = moment ?? held;
    draw();
  };
  const steps = {
    pause() {
      if (!held) return hold(all.at(-1));
      held = undefined;
      draw();
    },
    back: () => hold(all.findLast(({ at }) => at < shown().at) ?? shown()),
    forward: () => held && hold(all.find(({ at }) => at > held.at)),
  };

  const button = (name, step, label) =>
    element("button", { type: "button", "aria-label": label, onclick: () => shown() && step() }, name);
  const toggle = button("Pause", steps.pause);
  const buttons = [toggle, button("Step back", steps.back), button("Step", steps.forward, "Step forward")];
  const slider = element("input", { type: "range", min: 0, "aria-label": "Moment" });
  slider.addEventListener("input", () => hold(all[Number(slider.value)]));
  const when = element("span", { class: "hint" });
  const changes = element("ul", { class: "changes" });
  const said = element("p", { class: "unseen", role: "status" });
  const whole = card("What happened", "← and → step, Esc pauses", changes, said);
  whole.insertBefore(element("div", { class: "steps" }, ...buttons, slider, when), changes);

  const draw = () => {
    const moment = shown();
    const place = all.findLastIndex(({ at }) => at <= moment.at);
    const texts = moment.changes.length > 0 ? moment.changes : ["The console started to watch this region."];
    const exact = exactTime(moment.at);
    write(toggle, held ? "Live" : "Pause");
    attribute(slider, "max", all.length - 1);
    slider.value = held ? place : slider.max;
    attribute(slider, "aria-valuetext", exact);
    write(when, held ? `paused at ${exact}` : exact);
    changes.replaceChildren(...texts.map((text) => element("li", {}, text)));
    whole.classList.toggle("held", Boolean(held));
    // Live changes would interrupt a screen reader several times per second.
    write(said, held ? `${exact}: ${texts.join(" ")}` : "");
    show(moment, held && all.find(({ at }) => at > moment.at)?.at);
  };
  return {
    whole,
    isHeld: () => Boolean(held),
    update(moments) {
      all = moments;
      if (shown()) draw();
    },
    key(event) {
      const step = KEYS[event.key];
      // The slider handles the same keyboard shortcuts itself.
      if (!step || !shown() || (event.target === slider && step !== "pause")) return;
      event.preventDefault();
      steps[step]();
    },
  };
}
