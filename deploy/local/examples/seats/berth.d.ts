// The types of the module that `main_with_page` serves as berth.js. An application of your own would install the package.

export * from "../../../../shared/typescript/src/index.js";
export const url: string;
