import react from "@vitejs/plugin-react";
import { defineConfig } from "vite";
import { identity } from "./identity.js";

export default defineConfig({
  plugins: [react(), identity()],
  // The client is linked from this repository, and would otherwise look for a React beside itself.
  resolve: { dedupe: ["react"] },
  // tracker.toml names this address.
  server: { host: "127.0.0.1", port: 5173, strictPort: true },
});
