// Only for checking the template. `berth init` writes berth.js and the client in place of this file.

export * from "../../../../shared/typescript/src/index.js";
export const url: string;
