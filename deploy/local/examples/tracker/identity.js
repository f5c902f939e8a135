// Stands in for an identity provider, as a plugin of Vite's server. It asks for no password, so keep it on your machine.
// The user NAME has the verified address NAME@example.com. The user `billing` plays the server that takes payments.

import { generateKeyPairSync, sign } from "node:crypto";

const TOKEN_SECONDS = 12 * 3600;

/** @returns {import("vite").Plugin} */
export function identity() {
  const { publicKey, privateKey } = generateKeyPairSync("ed25519");
  const jwk = publicKey.export({ format: "jwk" });
  const encode = (/** @type {object} */ part) => Buffer.from(JSON.stringify(part)).toString("base64url");

  function tokenOf(/** @type {string} */ user, /** @type {string} */ issuer) {
    const exp = Math.floor(Date.now() / 1000) + TOKEN_SECONDS;
    const claims = { iss: issuer, aud: "tracker", sub: user, exp, email: `${user}@example.com`, email_verified: true };
    const berth = user === "billing" ? ["write:org.billing"] : [];
    const signed = `${encode({ alg: "EdDSA", typ: "JWT", kid: jwk.x })}.${encode({ ...claims, berth })}`;
    return `${signed}.${sign(null, Buffer.from(signed), privateKey).toString("base64url")}`;
  }

  /** @param {Pick<import("vite").ViteDevServer, "middlewares">} server */
  function serve({ middlewares }) {
    middlewares.use("/id", (request, response, next) => {
      const user = /^\/sign-in\/([a-z0-9]{1,32})$/.exec(request.url ?? "")?.[1];
      if (request.url === "/keys") response.end(JSON.stringify({ keys: [{ ...jwk, alg: "EdDSA", kid: jwk.x }] }));
      else if (user) response.end(tokenOf(user, `http://127.0.0.1:${request.socket.localPort}/id`));
      else next();
    });
  }

  return { name: "identity", configureServer: serve, configurePreviewServer: serve };
}
