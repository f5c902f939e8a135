// The bodies of the two transactions, which the kinds and the services check alike. Amounts are cents.

import * as z from "zod";

const line = z.object({ item: z.int().min(1), quantity: z.int().min(1).max(10) });

export const newOrder = z.object({ customer: z.int().min(1), lines: z.array(line).min(5).max(15) });
export const payment = z.object({ amount: z.int().min(100).max(500_000) });
