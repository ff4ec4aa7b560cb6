// needs: postgres
import { exportJWK, exportSPKI, generateKeyPair, SignJWT, UnsecuredJWT } from "jose";
import { test } from "tap";
import { Tokens } from "../src/rest/tokens.ts";
import { bearer, jwtSecret } from "./lib/rest.ts";

const rules = { anonRole: "anon", jwtRoleClaim: ["role"] };
const signed = async (...what: Parameters<typeof bearer>) => (await bearer(...what)).authorization;

test("claims are checked, also those of a cached token", async (t) => {
  const tokens = new Tokens(rules, jwtSecret);
  const token = await signed({ role: "member", exp: 100 });
  t.has(await tokens.callerOf(token, 130_000), { role: "member", authenticated: true });
  await t.rejects(tokens.callerOf(token, 131_000), /expired/);
  t.same(await tokens.callerOf(undefined, 0), {
    role: "anon",
    claims: '{"role":"anon"}',
    authenticated: false,
  });
  for (const claims of [
    { role: "none" },
    { role: "" },
    { role: 1 },
    { role: "x".repeat(64) },
    { nbf: 31 },
    { exp: "1" },
  ]) {
    await t.rejects(tokens.callerOf(await signed(claims), 0), /JWT|No suitable key/);
  }
  const strict = new Tokens({ jwtAudience: "shop", jwtRoleClaim: ["app", "0"] }, jwtSecret);
  t.has(await strict.callerOf(await signed({ aud: ["shop"], app: ["a"], role: "b" }), 0), { role: "a" });
  await t.rejects(strict.callerOf(await signed({ aud: "other", app: ["a"] }), 0), /audience/);
  await t.rejects(strict.callerOf(await signed({ app: ["a"] }), 0), /audience/);
  await t.rejects(strict.callerOf(undefined, 0), /Anonymous/);
});

test("only the owner of a key can sign", async (t) => {
  const [rsa, curve] = await Promise.all([generateKeyPair("RS256"), generateKeyPair("ES256")]);
  const set = JSON.stringify({ keys: [await exportJWK(rsa.publicKey), await exportJWK(curve.publicKey)] });
  const tokens = new Tokens(rules, set);
  const claims = { role: "member" };
  for (const [alg, { privateKey }] of [
    ["RS256", rsa],
    ["ES256", curve],
  ] as const) {
    t.has(
      await tokens.callerOf(
        `Bearer ${await new SignJWT(claims).setProtectedHeader({ alg }).sign(privateKey)}`,
        0,
      ),
      claims,
    );
  }
  const pem = await exportSPKI(rsa.publicKey);
  for (const forged of [
    await signed(claims, set),
    await signed(claims, pem),
    `Bearer ${new UnsecuredJWT(claims).encode()}`,
    "Bearer",
    "Bearer a.b.c",
  ]) {
    await t.rejects(tokens.callerOf(forged, 0), /JWT|No suitable key/);
  }
  for (const unusable of [pem, "short", "", set.slice(0, -1), '{"keys":[]}']) {
    t.throws(() => new Tokens(rules, unusable), /at least 32 bytes/);
  }
});
