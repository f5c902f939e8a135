// Makes a signing key. It writes the public key to keys.json, and prints a token for each name in its arguments, one per line.

import { writeFileSync } from "node:fs";
import { SignJWT, exportJWK, generateKeyPair } from "jose";

const [issuer, audience, ...names] = process.argv.slice(2);
const { publicKey, privateKey } = await generateKeyPair("RS256");
writeFileSync("keys.json", JSON.stringify({ keys: [{ ...(await exportJWK(publicKey)), kid: "bench" }] }));
for (const name of names) {
  const token = new SignJWT({ iss: issuer, aud: audience, sub: name }).setProtectedHeader({
    alg: "RS256",
    kid: "bench",
  });
  console.log(await token.setExpirationTime("1d").sign(privateKey));
}
