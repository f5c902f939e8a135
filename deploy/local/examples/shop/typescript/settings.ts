// The shop's settings. They are part of the code, so a change takes effect with the next deployment.

export const settings = {
  /** A cart expires this long after its last change. */
  cartSeconds: 24 * 3600,
  /** Time for which a charge is tried, and also an inquiry or a refund. It is short, so that you can watch an order expire. */
  paymentSeconds: 10,
  /** Pause before a failed refund is tried again. */
  retrySeconds: 60,
  /** The products that arrive regularly, with their quantities. */
  delivery: { sencha: 5 },
  /** When they arrive, in UTC. */
  deliverySchedule: "0 6 * * *",
  /** Receives a notice of each new support room. */
  staffEmail: "staff@example.com",
};

// A mistake here refuses the deployment. A call may last 23 hours at most.
for (const [name, most] of [
  ["cartSeconds", 31_536_000],
  ["paymentSeconds", 82_800],
  ["retrySeconds", 31_536_000],
] as const) {
  const seconds = settings[name];
  if (!Number.isInteger(seconds) || seconds < 1 || seconds > most) throw new Error(`${name} must be 1 to ${most}`);
}
