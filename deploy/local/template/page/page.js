// Sends commands to the seats, and draws what their watches report.

import { connect, url } from "./berth.js";

/** @type {import("./berth.js").Berth<import("./kinds.js").Kinds>} */
const berth = connect({ url });
const guest = /** @type {HTMLInputElement} */ (document.getElementById("guest"));

for (let number = 1; number <= 12; number++) {
  const seat = berth.seat(`a${number}`);
  const button = document.createElement("button");
  document.getElementById("seats")?.append(button);

  seat.watch(({ state }) => {
    button.className = state?.status ?? "free";
    button.textContent = `${seat.id}\n${state?.guest ? `${state.status}: ${state.guest}` : "free"}`;
  });

  button.addEventListener("click", async () => {
    if (!guest.reportValidity()) return;
    try {
      const body = { guest: guest.value };
      const result = await (button.className === "held" ? seat.buy(body) : seat.hold(body));
      tell(result.ok ? "" : result.detail);
    } catch (error) {
      tell(String(error));
    }
  });
}

/** @param {string} text */
function tell(text) {
  document.getElementById("notice")?.replaceChildren(text);
}
