import { hostNamed, type Seat } from "@quorate/config/host-config.ts";
import t from "tap";
import { withHosts } from "../src/fleet/hosts.ts";
import { momentOf } from "../src/fleet/moment.ts";
import { place } from "../src/fleet/placement.ts";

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
  test.throws(() => at("2026-03-02 00:00"), /past moment/);
  test.throws(() => at("soon"), /past moment/);
});
