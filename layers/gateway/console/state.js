// The state of the cluster, as the server sends it.
//
// The server sends parts: a name such as "store/1", and a value. Each event has only the parts that changed; null
// deletes a part. The first event of a connection has everything.

/** The idle timeout of the connection. The server sends something every ten seconds. */
const IDLE_TIMEOUT = 25_000;

/** The delay before a reconnect. */
const PAUSE = 1_000;

export class State {
  #parts = new Map();

  /** Returns a part, or undefined. */
  get(name) {
    return this.#parts.get(name);
  }

  /** Returns all parts whose names start with "kind/", in the order of their numbers. */
  all(kind) {
    const found = [];
    for (const [name, value] of this.#parts) {
      if (name.startsWith(`${kind}/`)) found.push([Number(name.slice(kind.length + 1)), value]);
    }
    return found.sort(([a], [b]) => a - b).map(([, value]) => value);
  }

  /** Returns the regions that the page shows, in key order. If they are too many, there are spans in their place. */
  regions() {
    return this.#listed("order", "region");
  }

  /** Returns spans of neighbouring regions, in key order. */
  spans() {
    return this.#listed("spans", "span").map((span, place) => ({ ...span, place }));
  }

  #listed(order, kind) {
    const names = this.get(order) ?? [];
    return names.map((name) => this.get(`${kind}/${name}`)).filter(Boolean);
  }

  /** Returns whether anything has arrived yet. */
  get isKnown() {
    return this.#parts.size > 0;
  }

  change(parts, isFirst) {
    if (isFirst) this.#parts.clear();
    for (const [name, value] of Object.entries(parts)) {
      if (value === null) this.#parts.delete(name);
      else this.#parts.set(name, value);
    }
  }
}

/** Keeps a state up to date. A hidden page disconnects, so that it costs nothing. */
export class Connection {
  #state = new State();
  /** Which part of the state the page shows, as the query of a URL. */
  #view = "";
  #source;
  #timer;
  #isFirst = true;
  #onChange;
  #onStatus;

  /** `onChange` gets the state; `onStatus` gets whether it is live. */
  constructor(onChange, onStatus) {
    this.#onChange = onChange;
    this.#onStatus = onStatus;
    document.addEventListener("visibilitychange", () => (document.hidden ? this.#close() : this.#open()));
  }

  get state() {
    return this.#state;
  }

  /** Connects. `view` says which part of the state the page shows. */
  watch(view) {
    if (this.#source && view === this.#view) return;
    this.#view = view;
    this.#open();
  }

  #open() {
    this.#close();
    const source = new EventSource(`/console/events${this.#view}`);
    this.#source = source;
    this.#isFirst = true;
    source.onmessage = (event) => {
      this.#expect();
      this.#state.change(JSON.parse(event.data), this.#isFirst);
      this.#isFirst = false;
      this.#onStatus(true);
      this.#onChange(this.#state);
    };
    source.addEventListener("alive", () => this.#expect());
    source.onerror = () => this.#lose();
    this.#expect();
  }

  #close() {
    clearTimeout(this.#timer);
    this.#source?.close();
    this.#source = undefined;
  }

  /** Restarts the idle timeout. */
  #expect() {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#lose(), IDLE_TIMEOUT);
  }

  #lose() {
    this.#close();
    this.#onStatus(false);
    this.#timer = setTimeout(() => this.#open(), PAUSE);
  }
}
