import type { OrderState } from "../kinds";

const LABELS: Record<OrderState["status"], [text: string, tone: string]> = {
  placed: ["Reserving", "busy"],
  charging: ["Charging", "busy"],
  paid: ["Paid", "good"],
  rejected: ["Not placed", "bad"],
  unpaid: ["Not paid", "bad"],
  refunding: ["Refunding", "busy"],
  refunded: ["Refunded", "bad"],
};

export function Status({ status }: Pick<OrderState, "status">) {
  const [text, tone] = LABELS[status];
  return <span className={`status ${tone}`}>{text}</span>;
}
