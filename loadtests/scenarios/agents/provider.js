// An identity provider on loopback, whose port is the argument. It takes any password, and issues tokens for any resource.

import { Provider } from "oidc-provider";

const port = Number(process.argv[2]);
const SCOPES = ["read:cart", "write:cart"];

const provider = new Provider(`http://127.0.0.1:${port}`, {
  scopes: ["openid", "offline_access", ...SCOPES],
  clients: [
    {
      client_id: "server",
      client_secret: "secret",
      grant_types: ["client_credentials"],
      response_types: [],
      redirect_uris: [],
    },
  ],
  // Clients register with their first scopes, and could otherwise never ask for more.
  extraClientMetadata: { properties: ["any_scope"], validator: (_, __, ___, metadata) => void delete metadata.scope },
  features: {
    registration: { enabled: true },
    clientCredentials: { enabled: true },
    resourceIndicators: {
      enabled: true,
      getResourceServerInfo: (_, audience) => ({ audience, scope: SCOPES.join(" "), accessTokenFormat: "jwt" }),
    },
  },
});
provider.listen(port, "127.0.0.1");
