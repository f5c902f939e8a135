export interface Kinds { seat: { state: SeatState; reply: null; commands: { hold: { guest: string; seconds: number }; buy: { guest: string }; release: { guest: string } }; events: {} } }
export type SeatState = { status: "free" } | { status: "held"; guest: string; until: string } | { status: "sold"; guest: string };
