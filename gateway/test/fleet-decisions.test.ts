// needs: nothing
import { FleetMap, type Tenant } from "@quorate/config/fleet-map.ts";
import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { factsIfTooLarge, fleetLimits } from "../src/facts/large-texts.ts";
import { Advances, originOf } from "../src/fleet/advances.ts";
import { capacityOf, placeRefusal } from "../src/fleet/destination.ts";
import { MeteredLink } from "../src/fleet/metered-link.ts";
import { Rounds, Share } from "../src/fleet/shares.ts";
import { WatchLevel } from "../src/fleet/watch-level.ts";
import { deadLink } from "../src/transport/transport.ts";
import { heaviest } from "../src/workers/memory.ts";

test("a map of 10,000 that follows batches of changes equals one that is read whole", async (t) => {
  const random = new Random(1);
  const truth = new Map<string, Tenant>();
  const set = (name: string, databases: Tenant["databases"]) =>
    truth.set(name, { name, id: `the-id-${name}`, nodes: [], databases });
  const read = (map: FleetMap, names: Iterable<string>, whole: boolean) =>
    map.apply({
      fleet: "f",
      stamp: "s",
      whole,
      tenants: [...names].map((name) => [name, truth.get(name) ?? null]),
    });
  for (let each = 0; each < 10_000; each++) {
    set(`t${each}`, [{ name: `d${each}` }]);
  }
  const [follower, fresh] = [new FleetMap(), new FleetMap()];
  read(follower, truth.keys(), true);
  for (let batch = 0; batch < 200; batch++) {
    const names = new Set<string>();
    for (let each = 0; each < 20; each++) {
      const [from, to] = [`t${random.below(10_000)}`, `t${random.below(10_000)}`];
      set(to, truth.get(from)?.databases ?? []);
      truth.delete(from);
      names.add(to).add(from);
    }
    read(follower, batch === 100 ? truth.keys() : names, batch === 100);
  }
  read(fresh, truth.keys(), true);
  const text = ({ databases }: FleetMap) =>
    [...databases]
      .map(([name, { tenant }]) => name + tenant.name)
      .sort()
      .join();
  t.ok(text(follower) === text(fresh));
  const [name = ""] = truth.keys();
  t.same(fresh.apply({ ...fresh.position, whole: true, tenants: [[name, {}]] }).invalid, [name]);
  t.same([...fresh.tenants.keys()], [name], "an invalid entry leaves the old one");
});

test("strangers try 10,000 tenants for ten minutes", async (t) => {
  const attack = (addresses: number, limits = { wakes: 100, wakesPerAddress: 10 }) => {
    const [random, advances, woken] = [new Random(2), new Advances(), new Set<string>()];
    advances.loggedIn("shop", "regular");
    for (let nowMs = 0; nowMs < 600_000; nowMs += 10) {
      advances.expire(nowMs);
      const tenant = `t${random.below(10_000)}`;
      if (advances.take(tenant, `a${random.below(addresses)}`, limits, nowMs)) {
        woken.add(tenant);
      }
    }
    const may = (tenant: string, origin: string) => advances.take(tenant, origin, limits, 600_000);
    return { woken: woken.size, newcomer: may("blog", "newcomer"), regular: may("shop", "regular") };
  };
  const [one, some, many] = [attack(1), attack(40), attack(5_000)];
  t.ok(one.woken > 90 && one.woken <= 100 && many.woken <= 1_000);
  t.same([some.newcomer, many.newcomer, many.regular], [true, false, true]);
  t.ok(attack(1, { wakes: 100_000, wakesPerAddress: 100_000 }).woken > 9_900, "control");
  t.equal(originOf("[fd00::1]:1"), originOf("[fd00::2:3]:2"));
  t.not(originOf("10.0.0.1:1"), originOf("10.0.0.2:1"));
});

test("the last places are for tenants that have few", async (t) => {
  const admits = (own: number, all: number) =>
    placeRefusal({ used: own, max: 900 }, { used: all, max: 1_000 }, 10) === undefined;
  t.same([admits(799, 799), admits(800, 800), admits(5, 999), admits(0, 1_000)], [true, false, true, false]);
});

test("few file descriptors lower the limits", async (t) => {
  const wanted = { clients: 10_000, servers: 5_000 };
  t.same(capacityOf(1_024, wanted), { clients: 236, servers: 236, sidecars: 236 });
  t.match(capacityOf(500_000, wanted), wanted);
});

test("only the heaviest connections go", async (t) => {
  const loads = [5, 60, 1, 50].map((bytes) => ({ bytes }));
  t.same(
    [116, 100, 10].map((max) => heaviest(loads, max).map(({ bytes }) => bytes)),
    [[], [60], [50, 60]],
  );
});

test("all sidecars are watched at first, and for a minute after requests were stuck", async (t) => {
  const attention = new WatchLevel();
  const after = (sweeps: number, isBusy: boolean): boolean => {
    for (let each = 0; each < sweeps; each++) {
      attention.swept(isBusy, true);
    }
    return attention.watchesAll;
  };
  t.same([after(20, true), after(2, false)], [true, false], "a slow first login");
  t.same([after(2, true), after(1, true), after(239, false), after(1, false)], [false, true, true, false]);
});

test("a fleet's parser gets shorter texts", async (t) => {
  const text = Buffer.from(`select ${"f(a), ".repeat(500)} 1`);
  t.ok(factsIfTooLarge(text, 0, text.length, fleetLimits));
  t.notOk(factsIfTooLarge(text, 0, text.length), "control");
});

/** Each byte costs 0.1 µs of a simulated clock. */
function thread() {
  const loop = { ms: 0, due: [] as (() => void)[] };
  const rounds = new Rounds({ nowMs: () => loop.ms, soon: (action) => loop.due.push(action) });
  const tenant = (weight: number) => {
    const seen = { text: "", reads: true };
    const reads = (on: boolean) => () => Object.assign(seen, { reads: on });
    const link = new MeteredLink(
      { share: new Share(rounds, () => weight), onBug() {}, received() {}, servers() {} },
      "client",
    );
    link.around({ ...deadLink, pause: reads(false), resume: reads(true) }).giveTo({
      data(bytes, start, end) {
        loop.ms += (end - start) / 10_000;
        seen.text += bytes.toString("latin1", start, end);
      },
      drained() {},
      closed(reason) {
        seen.text += reason;
      },
    });
    const send = (text: string): void => {
      const bytes = Buffer.from(text);
      link.data(bytes, 0, bytes.length);
      bytes.fill(0);
    };
    return { link, seen, send };
  };
  return { loop, tenant, round: () => loop.due.shift()?.() };
}

test("busy tenants get time by their weights, and a quiet one is served at once", async (t) => {
  const { loop, tenant, round } = thread();
  const [light, heavy, quiet] = [tenant(1), tenant(3), tenant(1)];
  light.send("x".repeat(2e6));
  heavy.send("x".repeat(2e6));
  let longestMs = loop.ms;
  for (let each = 0; each < 100; each++) {
    const sinceMs = loop.ms;
    round();
    longestMs = Math.max(longestMs, loop.ms - sinceMs);
    quiet.send("q");
  }
  t.ok(longestMs < 1.3, `of 400 ms of work, ${longestMs} ms at a time`);
  t.equal((heavy.seen.text.length / light.seen.text.length).toFixed(1), "3.0");
  t.same([quiet.seen.text.length, quiet.seen.reads, light.seen.reads], [100, true, false]);
});

test("a stall that hits a quiet tenant costs it one round", async (t) => {
  const roundsAfter = (quietMs: number): number => {
    const loop = { ms: quietMs, due: [] as (() => void)[] };
    const rounds = new Rounds({ nowMs: () => loop.ms, soon: (action) => loop.due.push(action) });
    const share = new Share(rounds, () => 1);
    share.begin();
    loop.ms += 50;
    share.end();
    share.defer({ step: () => false });
    while (loop.due.length > 0) {
      loop.due.shift()?.();
    }
    return rounds.count;
  };
  t.equal(roundsAfter(1_000), 1);
  t.equal(roundsAfter(0), 200, "control: a busy one pays for it");
});

test("under random pauses all bytes arrive in order, and then the end", async (t) => {
  const failed: number[] = [];
  for (let seed = 0; seed < 200; seed++) {
    const [random, { loop, tenant, round }] = [new Random(seed), thread()];
    const { link, seen, send } = tenant(1);
    let sent = "";
    const more = (): void => {
      const text = `${sent.length},`.repeat(seen.reads ? random.below(2_000) : 0);
      sent += text;
      send(text);
    };
    for (let step = 0; step < 100; step++) {
      random.pick([more, round, round, () => link.pause(), () => link.resume()])();
    }
    const end = seed % 2 === 0 ? "end" : "";
    if (end === "") {
      link.resume();
    } else {
      link.closed(end);
    }
    while (loop.due.length > 0) {
      round();
    }
    if (seen.text !== sent + end || (end === "" && !seen.reads)) {
      failed.push(seed);
    }
  }
  t.same(failed, []);
});
