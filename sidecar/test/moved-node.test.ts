import dns from "node:dns";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import t from "tap";
import type { ProcessHost } from "../src/process-host.ts";

// Slower than a connection waits if it has a last address. The modules below take this for the system's resolver.
const slowLookup = () =>
  new Promise((done) => setTimeout(done, 1_000, [{ address: "127.0.0.1", family: 4 }]));
Object.assign(dns.promises, { lookup: slowLookup });
const { peerNames } = await import("@quorate/common");
const { takeNode } = await import("../src/take-node.ts");

t.test("a node that has moved starts, although its resolver is slow", async (t) => {
  // An address for documentation, which no machine has. It is only bound.
  peerNames.take({ "n1.test": ["192.0.2.77"] });
  const config = { dir: t.testdir(), host: "n1.test", ports: { grpc: 0, http: 0 } } as SidecarConfig;
  const home = { isShared: false, atEnd: (end: () => void) => t.teardown(end) } as unknown as ProcessHost;
  await takeNode(config, home);
  t.same(peerNames.lastOf("n1.test"), ["127.0.0.1"]);
});
