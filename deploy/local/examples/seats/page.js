// The seat map. The page keeps no state of its own: it sends commands, and draws what its watches report.

import { connect, url } from "./berth.js";

/** @typedef {import("./kinds.js").SeatState} State The types come from `seats types > kinds.d.ts`. */
/** @typedef {{ id: string, button: HTMLButtonElement, state?: State, version?: number }} Seat */

const ROWS = "ABCDEFGHJK";
const COLUMNS = 20;
const LABELS = { free: "free", mine: "held by you", held: "held", bought: "your ticket", sold: "sold" };

/** @type {import("./berth.js").Berth<import("./kinds.js").Kinds>} */
const berth = connect({ url });
const guest = /** @type {HTMLInputElement} */ (byId("guest"));
const seconds = /** @type {HTMLSelectElement} */ (byId("seconds"));
const crowd = /** @type {HTMLInputElement} */ (byId("crowd"));
/** @type {Seat[]} */
const seats = [];
/** @type {Set<Seat>} The seats whose states may be out of date. */
const unsure = new Set();

guest.value = sessionStorage.guest ??= `Guest ${100 + random(900)}`;
layOut();

// All 200 watches share one connection.
for (const seat of seats) {
  berth.seat(seat.id).watch(
    ({ version, state = { status: "free" } }) => {
      if (seat.state) announce(seat.id, seat.state, state);
      Object.assign(seat, { version, state });
    },
    { onStatus: (isConnected) => showConnection(seat, isConnected), onError: (error) => tell(error.message) },
  );
}

/** @param {Seat} seat */
async function choose(seat) {
  if (!guest.reportValidity()) return;
  const entity = berth.seat(seat.id);
  const result =
    lookOf(seat) === "mine"
      ? await entity.release({ guest: guest.value })
      : await entity.hold({ guest: guest.value, seconds: Number(seconds.value) });
  tell(result.rejected === "taken" ? `Sorry, ${seat.id} is taken.` : "");
}

async function buy() {
  const mine = seats.filter((seat) => lookOf(seat) === "mine");
  if (mine.length === 0) return;
  // The key names the hold, so a second click gets the outcome of the first instead of a rejection.
  const results = await Promise.all(
    mine.map(({ id, version }) => berth.seat(id).buy({ guest: guest.value }, { idempotencyKey: `buy-${version}` })),
  );
  const lost = mine.filter((_, index) => results[index].rejected).map(({ id }) => id);
  tell(lost.length > 0 ? `Your hold on ${lost.join(", ")} ended before the purchase.` : "Enjoy the show!");
}

/** Holds a random seat for a simulated guest, who may buy it later. */
async function simulateGuest() {
  const [seat, name] = [berth.seat(seats[random(seats.length)].id), `Visitor ${1 + random(99)}`];
  const held = await seat.hold({ guest: name, seconds: 4 + random(8) });
  if (held.ok && random(5) === 0) setTimeout(() => seat.buy({ guest: name }).catch(complain), 2000);
}

function layOut() {
  for (const row of ROWS) {
    const line = byId("seats").appendChild(element("div", ""));
    line.dataset.row = row;
    for (let column = 1; column <= COLUMNS; column += 1) {
      const seat = { id: `${row}${column}`, button: line.appendChild(element("button", String(column))) };
      seat.button.tabIndex = seats.length === 0 ? 0 : -1;
      seat.button.style.setProperty("--curve", String((column - (COLUMNS + 1) / 2) ** 2));
      seat.button.addEventListener("click", () => choose(seat).catch(complain));
      seats.push(seat);
    }
  }
  byId("seats").addEventListener("keydown", (event) => {
    const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -COLUMNS, ArrowDown: COLUMNS }[event.key];
    const next = step && seats[seats.findIndex(({ button }) => button === event.target) + step];
    if (!next) return;
    event.preventDefault();
    seats.forEach((seat) => (seat.button.tabIndex = seat === next ? 0 : -1));
    next.button.focus();
  });
  byId("buy").addEventListener("click", () => buy().catch(complain));
  guest.addEventListener("input", () => (sessionStorage.guest = guest.value));
  setInterval(() => crowd.checked && simulateGuest().catch(complain), 250);
  setInterval(draw, 100);
}

function draw() {
  const counts = { free: 0, mine: 0, held: 0, bought: 0, sold: 0 };
  const holds = [];
  for (const seat of seats.filter(({ state }) => state)) {
    const look = lookOf(seat);
    counts[look] += 1;
    if (seat.button.dataset.look !== look) {
      seat.button.dataset.look = look;
      seat.button.ariaLabel = seat.button.title = `${seat.id}, ${LABELS[look]}`;
    }
    if (look === "mine" && seat.state?.status === "held") {
      const left = Math.max(Math.ceil((Date.parse(seat.state.until) - Date.now()) / 1000), 0);
      holds.push(element("li", element("b", seat.id), `expires in ${left} s`));
    }
  }
  for (const [look, count] of Object.entries(counts)) fill(`count-${look}`, String(count));
  fill("holds", ...holds);
  const label = holds.length === 0 ? "Choose a seat" : `Buy ${holds.length} ${holds.length === 1 ? "ticket" : "tickets"}`;
  fill("buy", label);
  byId("buy").toggleAttribute("disabled", holds.length === 0);
}

/** @param {Seat} seat */
function lookOf({ state }) {
  if (state === undefined || state.status === "free") return "free";
  if (state.guest !== guest.value) return state.status;
  return state.status === "held" ? "mine" : "bought";
}

/**
 * @param {string} id
 * @param {State} before
 * @param {State} now
 */
function announce(id, before, now) {
  const text = now.status === "free" ? "is free again" : `${now.status === "held" ? "held by" : "sold to"} ${now.guest}`;
  byId("activity").prepend(element("li", element("b", id), text));
  byId("activity").children[6]?.remove();
  const hasExpired = before.status === "held" && now.status === "free" && Date.parse(before.until) <= Date.now();
  if (hasExpired && before.guest === guest.value) tell(`Your hold on ${id} has expired.`);
}

/**
 * @param {Seat} seat
 * @param {boolean} isConnected
 */
function showConnection(seat, isConnected) {
  if (isConnected) unsure.delete(seat);
  else unsure.add(seat);
  byId("connection").textContent = unsure.size === 0 ? "Live" : "Reconnecting";
  byId("connection").classList.toggle("live", unsure.size === 0);
}

/** @param {string} text */
function tell(text) {
  byId("notice").textContent = text;
}

/** @param {Error} error */
function complain(error) {
  tell(error.message);
}

/**
 * Replaces an element's content, unless its text would stay the same.
 * @param {string} id
 * @param {(Node | string)[]} children
 */
function fill(id, ...children) {
  if (byId(id).textContent !== element("div", ...children).textContent) byId(id).replaceChildren(...children);
}

/** @param {number} bound */
function random(bound) {
  return Math.floor(Math.random() * bound);
}

/** @param {string} id */
function byId(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/**
 * @template {keyof HTMLElementTagNameMap} Name
 * @param {Name} name
 * @param {(Node | string)[]} children Strings become text, so a guest's name is never markup.
 */
function element(name, ...children) {
  const made = document.createElement(name);
  made.append(...children);
  return made;
}
