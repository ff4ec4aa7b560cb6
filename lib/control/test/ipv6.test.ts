/** IPv6 addresses, from what a user types to what nodes tell each other. tests/clouds/ipv6.slow.test.ts has real nodes. */
import { X509Certificate } from "node:crypto";
import { certify, hostPort, newAuthority, newKey, splitHostPort } from "@quorate/common";
import { isCertificateGood } from "@quorate/config/machine-files.ts";
import { orchestratorConfigSchema } from "@quorate/config/orchestrator-config.ts";
import { nodeId } from "@quorate/consensus";
import { addressOf, addressProperties } from "@quorate/proto/coordination/addresses.ts";
import { checkServer, serverNameFor } from "@quorate/proto/tls.ts";
import { test } from "tap";
import { formatAddress, parseAddresses } from "../src/deployment/places.ts";
import { listenOf } from "../src/providers/machines/node-files.ts";

test("addresses have one form, and brackets only before a port", async (t) => {
  const all = parseAddresses("FD00:0:0::1,[fd00::2]:6432,[::1],db:6432,10.0.0.1");
  t.same(all.map(formatAddress), ["fd00::1", "[fd00::2]:6432", "::1", "db:6432", "10.0.0.1"]);
  t.same(
    all.map(({ host }) => listenOf({ dir: "", address: host, port: 1 })),
    ["::", "::", "::1", "0.0.0.0", "0.0.0.0"],
  );
  for (const { host } of all) {
    t.same(splitHostPort(hostPort(host, 7)), { host, port: 7 });
    t.ok(orchestratorConfigSchema.shape.nodes.safeParse([hostPort(host, 7)]).success, host);
    const member = { id: nodeId("n1"), zone: "a", region: "r", properties: addressProperties(host, 1, 2) };
    t.match(addressOf(member), { host, port: 1, grpc: hostPort(host, 2) });
  }
  for (const text of ["::", "fe80::1%eth0", "fd00:::1", "[db]:6432"]) {
    t.throws(() => parseAddresses(text), /not a valid address of a machine/, text);
  }
});

test("a certificate for an address is accepted for it alone, and isn't renewed for ever", async (t) => {
  const pem = await certify(
    { name: "n1", unit: "node", hosts: ["fd00::a"], days: 365 },
    newKey(),
    await newAuthority("t"),
  );
  const isFor = (host: string) => [
    checkServer(serverNameFor(host), new X509Certificate(pem).toLegacyObject()) === undefined,
    isCertificateGood(pem, [host], Date.now()),
  ];
  t.same(
    [isFor("fd00::a"), isFor("fd00::b")],
    [
      [true, true],
      [false, false],
    ],
  );
});
