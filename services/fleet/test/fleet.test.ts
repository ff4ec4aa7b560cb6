import { hostNamed, type Seat } from "@quorate/config/host-config.ts";
import { nodeId } from "@quorate/consensus";
import { momentOf } from "@quorate/control/backups/moment.ts";
import t from "tap";
import { mayBecome, withHosts } from "../src/hosts.ts";
import { editionOf, followsFrom, nextVersion } from "../src/lineage.ts";
import { checkUpgradeWindow } from "../src/orders.ts";
import { place, whyNoRoom } from "../src/placement.ts";
import { reconcile, whyNoRestore } from "../src/reconcile.ts";
import type { Entry } from "../src/register.ts";

const hostsIn = (zones: string) =>
  withHosts(
    [],
    [...zones].map((zone, at) => `h${at}=10.0.0.${at}/${zone}`),
    { slots: 20 },
  );

t.test("clusters fill all slots evenly, each over three zones", async (test) => {
  const hosts = hostsIn("aaabbbccc");
  const taken = new Map<string, Set<number>>(hosts.map(({ id }) => [id, new Set()]));
  const [zones, gaps] = [new Set<number>(), new Set<number>()];
  for (let spin = 0; spin < 60; spin++) {
    const seats = place(hosts, taken, { nodes: 3, spin }) as Seat[];
    for (const { host, slot } of seats) {
      taken.get(host)?.add(slot);
    }
    const sizes = [...taken.values()].map(({ size }) => size);
    gaps.add(Math.max(...sizes) - Math.min(...sizes));
    zones.add(new Set(seats.map(({ host }) => hostNamed(hosts, host).zone)).size);
  }
  test.same([[...zones], Math.max(...gaps)], [[3], 1]);
  test.match(place(hosts, taken, { nodes: 1 }), /room for 0 of 1/);
  taken.get("h4")?.delete(7);
  test.same(place(hosts, taken, { nodes: 1 }), [{ host: "h4", slot: 7 }]);
  test.match(place(hosts, taken, { nodes: 1, first: "h0" }), /no room on h0/);
});

t.test("the bucket's keys may change, its place only before the fleet is founded", async (test) => {
  const known = { backup: { repository: "a" }, files: { key: "old" }, isFounded: true };
  const moved = { ...known, backup: { repository: "b" } };
  test.ok(mayBecome(known, { ...known, files: { key: "new" } }));
  test.notOk(mayBecome(known, moved));
  test.ok(mayBecome({ ...known, isFounded: false }, moved));
  test.notOk(mayBecome({ ...known, isFounded: false }, { files: {} }));
});

t.test("no zone gets a majority because another one is away", async (test) => {
  test.match(place(hostsIn("aabbc"), new Map(), { nodes: 3, away: ["h4"] }), /room for 2 of 3/);
  test.match(place(hostsIn("aabbc"), new Map(), { nodes: 3, first: "h3", spin: 1 }), [
    { host: "h3" },
    { host: "h0" },
    { host: "h4" },
  ]);
});

t.test("hosts: their ports don't overlap, and a repeated one changes nothing", async (test) => {
  const hosts = withHosts([], ["a=127.0.0.1/a", "b=127.0.0.1/b", "a=127.0.0.1/a"], { slots: 10 });
  test.same(
    hosts.map(({ port }) => port),
    [7000, 7040],
  );
  test.throws(() => withHosts(hosts, ["a=127.0.0.2/a"], {}), /another name/);
  test.throws(() => withHosts(hosts, ["c=10.0.0.1/a"], {}), /loopback/);
  test.throws(() => withHosts(hosts, ["c"], {}), /NAME=ADDRESS/);
});

t.test("moments", async (test) => {
  const at = (text: string) => momentOf(text, Date.UTC(2026, 2, 1, 12));
  test.equal(at("yesterday"), "2026-02-28 12:00:00.000+00");
  test.equal(at("90 minutes ago"), "2026-03-01 10:30:00.000+00");
  test.equal(at("2026-03-01 13:00+02"), "2026-03-01 11:00:00.000+00");
  test.throws(() => at("2026-03-02 00:00"), /time in the past/);
  test.throws(() => at("soon"), /time in the past/);
});

t.test("a moved node goes to a zone that its cluster lacks, and all must fit", async (test) => {
  const spec = { nodes: 3, has: ["h0", "h1"], away: ["h2"] };
  test.same(place(hostsIn("abcac"), new Map(), spec), [{ host: "h4", slot: 0 }]);
  test.match(place(hostsIn("abca"), new Map(), spec), /room for 2 of 3/);
  test.same(place(hostsIn("abcac"), new Map(), { ...spec, has: ["h0", "h1", "h4"] }), []);
  test.equal(whyNoRoom(hostsIn("abcac"), new Map(), Array(20).fill(spec)), undefined);
  test.match(whyNoRoom(hostsIn("abcac"), new Map(), Array(21).fill(spec)), /room for 2 of 3/);
});

t.test("a restored register gives nobody's database away, and removes none", async (test) => {
  const entry = (cluster: string, name: string | null, stage: Entry["stage"] = "ready"): Entry => ({
    cluster,
    name,
    stage,
    seats: [{ host: nodeId("h1"), slot: 0 }],
    recipe: { nodes: 1, idleSeconds: 0, settings: {} },
    limits: {},
  });
  const restored = [
    entry("a", null),
    entry("b", null),
    entry("c", "half", "making"),
    entry("d", "shop"),
    entry("e", "dropped"),
    entry("f", "kept"),
  ];
  const mapped = [entry("a", "shop"), entry("b", null), entry("g", "new")];
  const onHosts = [..."abcdfh"].map((cluster) => entry(cluster, null));
  const entries = reconcile(restored, mapped, onHosts);
  test.same(Object.fromEntries(entries.map(({ cluster, name }) => [cluster, name])), {
    a: "shop",
    b: "found-b",
    c: "found-c",
    d: "found-d",
    f: "kept",
    g: "new",
    h: "found-h",
  });
  test.ok(entries.every(({ stage, seats }) => stage === "ready" && seats.length === 1));
});

t.test("the fleet's own cluster isn't replaced during a failover", async (test) => {
  const node = { state: "follower", followers: [], postgres: "running", operatorStopped: false } as const;
  test.match(whyNoRestore([node, node], 3), /may be electing/);
  for (const other of [{ postgres: "absent" }, { operatorStopped: true }] as const) {
    test.equal(whyNoRestore([node, { ...node, ...other }], 3), undefined);
  }
});

t.test("a fleet.json follows only from its own earlier versions", async (test) => {
  const first = { version: 4, earlier: {}, hosts: hostsIn("a"), keeper: [], keeperRepository: "fleet" };
  const grown = (file: typeof first, zones: string) => ({
    ...file,
    ...nextVersion(file),
    hosts: hostsIn(zones),
  });
  const [second, copy] = [grown(first, "ab"), grown(grown(first, "ac"), "acc")];
  test.ok([first, second].every((host) => followsFrom(second, editionOf(host))));
  test.notOk(followsFrom(first, editionOf(second)));
  test.notOk(followsFrom(copy, editionOf(second)));
  test.ok(followsFrom(second, { version: 3, digest: "from before the digests" }));
});

t.test("a host whose release is too old is refused", async (test) => {
  const check = (running: string) => () => checkUpgradeWindow(new Map([["h1", { running }]]));
  test.throws(check("0.2.0"), {
    code: "refused",
    message: /Quorate 0.2.0 runs on h1.*"quorate fleet upgrade"/,
  });
  test.doesNotThrow(check("0.4.0"));
});
