// The gateway serves the TypeScript client under this path. This file gives the type checker the same view.
export * from "../../../shared/typescript/src/index.js";
