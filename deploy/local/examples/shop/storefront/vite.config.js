import react from "@vitejs/plugin-react";
import { defineConfig } from "vite";

const provider = process.env.SHOP_PROVIDER_URL ?? "http://127.0.0.1:9000";

export default defineConfig({
  plugins: [react()],
  // The client is linked from this repository, and would otherwise look for a React beside itself.
  resolve: { dedupe: ["react"] },
  server: {
    host: "127.0.0.1",
    // The page calls the gateway directly. Only the stand-ins for sign-in and mail go through this server.
    proxy: { "/id/sign-in/": provider, "/mail/messages/": provider },
  },
});
