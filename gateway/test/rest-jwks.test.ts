// needs: postgres
/** A URL in the place of the secret: its keys are fetched, and it never signs. */
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { jwtKeysOf, storedJwtSecret } from "@quorate/config/rest-config.ts";
import { exportJWK, generateKeyPair, SignJWT } from "jose";
import { test } from "tap";
import { Tokens } from "../src/rest/tokens.ts";
import { bearer, jwtSecret } from "./lib/rest.ts";

async function signer(kid: string) {
  const { publicKey, privateKey } = await generateKeyPair("ES256");
  const token = await new SignJWT({ role: kid }).setProtectedHeader({ alg: "ES256", kid }).sign(privateKey);
  return { jwk: { ...(await exportJWK(publicKey)), kid }, token: `Bearer ${token}` };
}

test("what looks like a URL is never a secret", async (t) => {
  const rest = "id.example.test/.well-known/jwks.json";
  for (const text of [
    `http://${rest}`,
    `"https://${rest}"`,
    `url = https://${rest}`,
    rest,
    `https://a:b@${rest}`,
  ]) {
    t.throws(() => jwtKeysOf(text), /a URL is no secret/, text);
  }
  t.same(jwtKeysOf(`https://${rest}`), []);
  t.match(JSON.parse(storedJwtSecret(`https://${rest}`)), {
    jwks_uri: `https://${rest}`,
    keys: [{ kty: "OKP" }],
  });
  t.equal(storedJwtSecret(jwtSecret), jwtSecret);
});

test("keys follow the provider, and outlast its failure", async (t) => {
  const [first, second] = [await signer("first"), await signer("second")];
  const published = { kty: "oct", k: Buffer.from(jwtSecret).toString("base64url") };
  const provider = { status: 500, keys: [first.jwk, published] as object[], asked: 0 };
  const server = createServer((_, response) => {
    provider.asked++;
    response.writeHead(provider.status, { connection: "close" }).end(JSON.stringify({ keys: provider.keys }));
  }).listen(0, "127.0.0.1");
  t.teardown(() => server.close());
  await once(server, "listening");
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/.well-known/jwks.json`;
  const tokens = new Tokens({ jwtRoleClaim: ["role"] }, storedJwtSecret(url));
  const at = (minutes: number, token: string): Promise<string | number> =>
    tokens.callerOf(token, minutes * 60_000).then(
      ({ role }) => role,
      ({ answer }) => answer.status,
    );

  t.equal(await at(0, first.token), 503, "no keys yet");
  provider.status = 200;
  t.equal(await at(1, first.token), "first");
  for (const secret of [url, jwtSecret]) {
    t.equal(
      await at(1, (await bearer({ role: "admin" }, secret)).authorization),
      401,
      "public texts don't sign",
    );
  }
  provider.keys = [first.jwk, second.jwk];
  t.same([await at(1, second.token), provider.asked], [401, 2], "unknown keys cause no flood");
  t.equal(await at(2, second.token), "second", "a new key");
  provider.keys = [second.jwk];
  t.equal(await at(3, first.token), "first");
  t.equal(await at(8, first.token), 401, "a withdrawn key, although its token was cached");
  provider.status = 500;
  t.equal(await at(60, second.token), "second");
  t.equal(await at(25 * 60, second.token), 503);
});
