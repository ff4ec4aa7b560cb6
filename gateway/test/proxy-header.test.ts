// needs: postgres
/** Addresses, networks, and the header by which a proxy names its client; without sockets. */
import { BlockList, SocketAddress } from "node:net";
import { Random } from "@quorate/lab/random.ts";
import t from "tap";
import { hostOf, isIn, peerBehind, peerText, readAddress, readNetwork } from "../src/config/address.ts";
import { parseConfig } from "../src/config/config.ts";
import { looksLikeHeader, readProxyHeader } from "../src/entry/proxy-header.ts";
import { binaryHeader } from "./lib/balancer.ts";

const addressOf = (text: string): Uint8Array => {
  const address = readAddress(text);
  if (address === undefined) {
    throw new Error(`${text} is no address`);
  }
  return address;
};

t.test("networks contain what Node's own lists say that they contain", async (t) => {
  const random = new Random(1);
  const groups = ["0", "1", "fd00", "ffff", "8000"];
  const address = (version: number): string =>
    version === 4
      ? Array.from({ length: 4 }, () => random.pick([0, 10, 127, 128, 255])).join(".")
      : `fd00:${Array.from({ length: 7 }, () => random.pick(groups)).join(":")}`;
  let inside = 0;
  for (let round = 0; round < 5_000; round++) {
    const version = random.pick([4, 6]);
    const family = version === 4 ? "ipv4" : "ipv6";
    const [start, other] = [address(version), address(version)];
    const bits = random.below(version === 4 ? 33 : 129);
    const list = new BlockList();
    list.addSubnet(start, bits, family);
    const wanted = list.check(new SocketAddress({ address: other, family }));
    inside += wanted ? 1 : 0;
    const got = isIn(addressOf(other), readNetwork(`${start}/${bits}`));
    if (got !== wanted) {
      t.equal(got, wanted, `${other} in ${start}/${bits}`);
    }
  }
  t.ok(inside > 500 && inside < 4_500, "both happen");
});

t.test("addresses in all their forms", async (t) => {
  for (const [text, same] of [
    ["::1", "0:0:0:0:0:0:0:1"],
    ["fe80::1%eth0", "fe80::1"],
    ["::ffff:10.1.2.3", "10.1.2.3"],
    ["1:2:3:4:5:6:7:8", "1:2:3:4:5:6:7:8"],
    ["::", "0::0"],
  ] as const) {
    t.same(readAddress(text), addressOf(same), text);
  }
  for (const no of ["", "local", "10.1.2", "10.1.2.3/8", "1::2::3", "host.example"]) {
    t.equal(readAddress(no), undefined, no);
  }
  t.ok(isIn(addressOf("10.1.2.3"), readNetwork("::ffff:10.0.0.0/104")));
  t.notOk(isIn(addressOf("10.1.2.3"), readNetwork("::/0")), "as in pg_hba.conf, that is IPv6 only");
  t.equal(peerText(addressOf("2001:db8::5"), 7), "[2001:db8::5]:7");
  t.equal(peerText(Uint8Array.of(...new Array(10).fill(0), 255, 255, 10, 1, 2, 3), 7), "10.1.2.3:7");
  t.same(["[::1]:5", "10.1.2.3:5", "[::ffff:10.1.2.3]:5", "gone"].map(hostOf), [
    "::1",
    "10.1.2.3",
    "10.1.2.3",
    "gone",
  ]);
});

t.test("a client on a proxy's own machine isn't on the gateway's", async (t) => {
  t.equal(peerBehind("10.0.5.1:700", "127.0.0.1:40000"), "10.0.5.1:700");
  t.equal(peerBehind("[fd00::5]:700", "[::1]:40000"), "[fd00::5]:700");
  t.equal(peerBehind("10.0.5.1:700", "203.0.113.9:40000"), "203.0.113.9:40000", "control: it is elsewhere");
  t.equal(
    peerBehind("127.0.0.1:700", "127.0.0.1:40000"),
    "127.0.0.1:40000",
    "control: all are on one machine",
  );
});

t.test("what may stand in proxyFrom and access", async (t) => {
  const server = { host: "127.0.0.1", port: 5432 };
  const accepted = (more: object): boolean => {
    try {
      parseConfig({ server, ...more });
      return true;
    } catch {
      return false;
    }
  };
  for (const network of ["10.0.0.0/8", "10.1.2.3", "fd00::/8", "::1"]) {
    t.ok(accepted({ proxyFrom: [network] }), network);
  }
  for (const network of ["10.0.0.0/33", "10.0.0.0/", "10.0.0.0/8/8", "lb.example", "10.0.0.0/-1", "all"]) {
    t.notOk(accepted({ proxyFrom: [network] }), network);
  }
  t.ok(accepted({ access: [{ user: ["a", "b"], address: ["samenet", "10.0.0.0/8"], action: "allow" }] }));
  t.ok(accepted({ access: [{ user: ["+staff", "/^a"], database: "samerole", action: "allow" }] }));
  t.notOk(accepted({ access: [] }), "an empty list would let nobody in");
  t.notOk(accepted({ access: [{ address: "all" }] }), "a rule without action");
  for (const name of ["@file", ""]) {
    t.notOk(accepted({ access: [{ user: name, action: "reject" }] }), `"${name}" would fit nobody`);
  }
});

const client = { source: "203.0.113.9", port: 40_000 };

t.test("version 2", async (t) => {
  const read = (bytes: Buffer) => {
    const header = readProxyHeader(bytes);
    return header.kind === "header" ? { peer: header.peer, left: bytes.length - header.bytes } : header.kind;
  };
  const whole = binaryHeader(client);
  t.same(read(whole), { peer: "203.0.113.9:40000", left: 0 });
  t.same(read(binaryHeader({ ...client, source: "2001:db8::9" })), { peer: "[2001:db8::9]:40000", left: 0 });
  t.same(read(binaryHeader({ ...client, source: "::ffff:10.0.0.1" })), { peer: "10.0.0.1:40000", left: 0 });
  t.same(read(Buffer.concat([binaryHeader({ ...client, more: 500 }), Buffer.from("next")])), {
    peer: "203.0.113.9:40000",
    left: 4,
  });
  t.same(read(binaryHeader({ ...client, command: 0 })), { peer: undefined, left: 0 }, "a health check");
  t.same(read(binaryHeader({ family: 0 })), { peer: undefined, left: 0 }, "it doesn't know its client");
  t.same(read(binaryHeader({ family: 0x31, more: 216 })), { peer: undefined, left: 0 }, "a Unix socket");
  for (let length = 0; length < whole.length; length++) {
    t.equal(readProxyHeader(whole.subarray(0, length)).kind, "incomplete");
  }
  const broken = (at: number, value: number): Buffer => {
    const bytes = Buffer.from(whole);
    bytes[at] = value;
    return bytes;
  };
  for (const [what, bytes] of Object.entries({
    signature: broken(11, 0),
    version: broken(12, 0x31),
    command: broken(12, 0x22),
    UDP: broken(13, 0x12),
    family: broken(13, 0x41),
    "too short for its addresses": broken(15, 11),
    "too long": broken(14, 0x20),
  })) {
    t.equal(readProxyHeader(bytes).kind, "invalid", what);
  }
});

t.test("version 1", async (t) => {
  const read = (text: string) => {
    const header = readProxyHeader(Buffer.from(text, "latin1"));
    return header.kind === "header" ? header.peer : header.kind;
  };
  t.equal(read("PROXY TCP4 203.0.113.9 10.0.0.1 40000 5432\r\nnext"), "203.0.113.9:40000");
  t.equal(read("PROXY TCP6 2001:db8::9 ::1 40000 5432\r\n"), "[2001:db8::9]:40000");
  t.equal(read("PROXY UNKNOWN\r\n"), undefined);
  t.equal(read("PROXY UNKNOWN ffff::1 ffff::2 1 2\r\n"), undefined);
  t.equal(read("PROXY TCP4 203.0.113.9 10.0.0.1 40000 5432\r"), "incomplete");
  for (const text of [
    "PROXY TCP4 203.0.113.9 10.0.0.1 40000\r\n",
    "PROXY TCP4 203.0.113.9 10.0.0.1 40000 5432 1\r\n",
    "PROXY TCP4 203.0.113.9 10.0.0.1 65536 5432\r\n",
    "PROXY TCP4 203.0.113.9 nobody 40000 5432\r\n",
    "PROXY TCP4 2001:db8::9 ::1 40000 5432\r\n",
    "PROXY UDP4 203.0.113.9 10.0.0.1 40000 5432\r\n",
    "PROXY  TCP4 203.0.113.9 10.0.0.1 40000 5432\r\n",
    "PROXY\r\n",
    `PROXY ${"x".repeat(200)}`,
  ]) {
    t.equal(read(text), "invalid", text);
  }
});

t.test("four bytes tell a header from a packet of PostgreSQL", async (t) => {
  t.ok(looksLikeHeader(Buffer.from("PROX")));
  t.ok(looksLikeHeader(binaryHeader(client).subarray(0, 4)));
  t.notOk(looksLikeHeader(Buffer.from([0, 0, 0, 8])));
  t.notOk(looksLikeHeader(Buffer.from("PRO")));
});
