import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { connect, createServer } from "node:tls";
import t from "tap";
import {
  type Authority,
  certify,
  compareAuthorities,
  formatTrust,
  mergeRevoked,
  newAuthority,
  newKey,
  operatorCredential,
  parseTrust,
  retired,
  rotated,
  settled,
  whyDistrusted,
  withRevoked,
} from "../src/index.ts";

const first = await newAuthority("main");
const second = await rotated(first, "main");
const why = (authority: Authority, pem: string) =>
  whyDistrusted(parseTrust(authority.cert), new X509Certificate(pem).raw);

t.test("a revocation hits the present certificates of one name, and no later ones", async (test) => {
  const [alice, alicia] = await Promise.all([
    operatorCredential(first, "alice", 1),
    operatorCredential(first, "alicia", 1),
  ]);
  test.notMatch(new X509Certificate(alice).subject, /dnQualifier/, "like those of the last release");
  const trust = parseTrust(first.cert);
  test.equal(formatTrust(trust), first.cert);
  const after = { ...first, cert: formatTrust({ ...trust, revoked: withRevoked([], "alice") }) };
  test.same(
    [why(first, alice), why(after, alice), why(after, alicia)],
    [undefined, "the certificate of alice is revoked", undefined],
  );
  test.equal(why(after, await operatorCredential(after, "alice", 1)), undefined);
  const twice = withRevoked(withRevoked([], "alice"), "alice");
  test.same(mergeRevoked(twice, withRevoked([], "alice")), twice, "an older list takes nothing back");
});

t.test("the steps of a rotation can be repeated, and interrupted", async (test) => {
  const old = await operatorCredential(first, "bob", 1);
  test.equal(await rotated(second, "main"), second);
  test.equal(retired(first), first);
  test.same(settled({ cert: second.cert, key: first.key }), first, "ca.key was not written");
  test.equal(why(second, old), undefined);
  test.match(why(retired(second), old), /retired/);
  const [one, rival] = [parseTrust(second.cert), parseTrust((await rotated(first, "main")).cert)];
  test.same([compareAuthorities(one, rival), compareAuthorities(rival, one)].sort(), [-1, 1]);
});

t.test("a client that is two rotations behind verifies a server", async (test) => {
  const third = retired(await rotated(retired(second), "main"));
  const key = newKey();
  const cert = await certify({ name: "n1", unit: "node", hosts: ["127.0.0.1"], days: 1 }, key, third);
  const server = createServer({ cert, key }, (socket) => socket.on("error", () => undefined).end());
  await once(server.listen(0, "127.0.0.1"), "listening");
  test.teardown(() => void server.close());
  const verify = async (ca: string): Promise<void> => {
    const socket = connect({ host: "127.0.0.1", port: (server.address() as AddressInfo).port, ca });
    await once(socket, "secureConnect").finally(() => socket.destroy());
  };
  for (const { cert: ca } of [first, second, third]) {
    await test.resolves(verify(ca));
  }
  await test.rejects(verify((await newAuthority("main")).cert), "control");
});
