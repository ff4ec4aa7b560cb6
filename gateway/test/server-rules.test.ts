// needs: postgres
/** Lines of pg_hba.conf whose meaning has to be found out: regular expressions, roles, host names, included files. */
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { messageOf, poll } from "@quorate/common";
import { Random } from "@quorate/lab/random.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t from "tap";
import { readNetwork } from "../src/config/address.ts";
import { HostNames, isNamed, type Resolver } from "../src/entry/host-names.ts";
import { findLine, type Own, type Visitor } from "../src/entry/lines.ts";
import { readLine } from "../src/entry/server-lines.ts";
import { startBalancer } from "./lib/balancer.ts";
import { startTestGateway } from "./lib/gateway.ts";

t.test("on a direct connection and through the gateway the same lines let the same clients in", async (t) => {
  const postgres = await startPostgres();
  t.teardown(() => postgres.stop());
  await postgres.sql(
    "create role staff; create role crew in role staff; create role ann login password 'p' in role crew; " +
      "create role bob login password 'p'; create role zoë login password 'p'; " +
      "create database shop; create database staff; create database ann",
  );
  const file = await postgres.sql("show hba_file");
  const more = path.join(path.dirname(file), "more.conf");
  writeFileSync(path.join(path.dirname(file), "people"), "bob, /^z\n");
  // The gateway comes through the socket, its clients' addresses are the only ones that count.
  const own = "local all postgres trust\nlocal all all scram-sha-256\n";
  const authentication = { method: "scram", user: "postgres", keepMs: 0 };
  const server = { host: postgres.socket, port: postgres.port };
  const gateway = await startTestGateway(server, { authentication: { ...authentication, pgHba: true } });
  const blind = await startTestGateway(server, { authentication });
  t.teardown(() => Promise.all([gateway.close(), blind.close()]));
  const use = async (rules: readonly string[], included: readonly string[]): Promise<void> => {
    const loaded = await postgres.sql("select pg_conf_load_time()");
    writeFileSync(more, `${included.join("\n")}\n`);
    writeFileSync(file, `${own}include more.conf\n${rules.join("\n")}\n`);
    gateway.worker.reconfigure(gateway.worker.config); // it asks for them again at once
    await postgres.sql("select pg_reload_conf()");
    const reloaded = `select pg_conf_load_time() > '${loaded}'`;
    await poll(async () => (await postgres.sql(reloaded)) === "t", { what: "the rules", timeoutMs: 20_000 });
  };
  const ways = await Promise.all(
    ["127.0.0.1", "127.0.0.2", "127.0.0.3"].map(async (place) => {
      const [direct, pooled, open] = await Promise.all(
        [postgres.port, gateway.port, blind.port].map(async (to) => {
          const balancer = await startBalancer(to, place);
          t.teardown(() => balancer.close());
          return balancer.port;
        }),
      );
      return { place, direct: direct as number, pooled: pooled as number, open: open as number };
    }),
  );
  const verdict = async (port: number, user: string, database: string): Promise<string> => {
    const client = new pg.Client({ host: "127.0.0.1", port, user, database, password: "p" });
    client.on("error", () => {});
    try {
      await client.connect();
      await client.end();
      return "in";
    } catch (error) {
      return messageOf(error);
    }
  };
  const random = new Random(11);
  const users = [
    "all",
    "+staff",
    "+crew,bob",
    "/^b",
    "/^(ann|no.*)$",
    '"/N{2}"',
    "/^zo..$",
    "/^zo.$",
    "@people",
  ];
  const databases = ["all", "samerole", "/^s", "/^.*a[fn]", '"/[[:alpha:]]{5}"', "shop,/n$", "sameuser"];
  const places = [
    "all",
    "samenet",
    "samehost",
    "localhost",
    "LocalHost",
    ".host",
    "host.invalid",
    "127.0.0.2/31",
  ];
  const line = (): string => {
    const method = random.pick(["scram-sha-256", "scram-sha-256", "reject"]);
    return `host ${random.pick(databases)} ${random.pick(users)} ${random.pick(places)} ${method}`;
  };
  const seen = new Set<string>();
  let blindly = 0;
  for (let round = 0; round < 25; round++) {
    const [rules, included] = [
      [line(), line()],
      [line(), line()],
    ];
    await use(rules, included);
    for (let each = 0; each < 6; each++) {
      const way = random.pick(ways);
      const user = random.pick(["ann", "bob", "zoë", "nobody"]);
      const database = random.pick(["shop", "staff", "ann"]);
      const wanted = await verdict(way.direct, user, database);
      const got = await verdict(way.pooled, user, database);
      blindly += (await verdict(way.open, user, database)) === wanted ? 0 : 1;
      seen.add(wanted.slice(0, 20));
      if (got !== wanted) {
        t.equal(
          got,
          wanted,
          `${user} from ${way.place} to ${database}:\n${[...included, ...rules].join("\n")}`,
        );
      }
    }
  }
  t.same(
    [...seen].sort(),
    ["in", "no pg_hba.conf entry", "password authenticat", "pg_hba.conf rejects "],
    "all of it has happened",
  );
  t.ok(blindly > 20, "control: without the setting, other clients get in");
  t.match(readFileSync(file, "utf8"), /include/);
  rmSync(more);
});

const visitor: Visitor = { user: "ann", database: "shop", host: "10.1.2.3", secure: false };
const own = (): Own => ({
  samehost: [readNetwork("10.1.0.7")],
  samenet: [readNetwork("10.1.0.7/16")],
});

t.test("the networks of a server on another machine aren't known", async (t) => {
  const counts = (method: string, server: string | null): boolean => {
    const row = ["1", "host", '["all"]', '["all"]', "samenet", null, method, "", null, server];
    return findLine(readLine(row, own), visitor, {}, own) !== undefined;
  };
  t.equal(counts("scram-sha-256", "10.1.0.9"), false, "such a line lets nobody in");
  t.equal(counts("reject", "10.1.0.9"), true, "or refuses everybody");
  t.equal(counts("ldap", "10.1.0.9"), true);
  t.equal(counts("scram-sha-256", "10.1.0.7"), true, "on this machine they are");
  t.equal(counts("scram-sha-256", null), true, "also through a socket");
});

function resolver(names: Readonly<Record<string, string>>, addresses: Readonly<Record<string, string[]>>) {
  const asked: string[] = [];
  const answer: Resolver = {
    async nameOf(address) {
      asked.push(address);
      return names[address] ?? Promise.reject(new Error("ENOTFOUND"));
    },
    addressesOf: async (name) => addresses[name] ?? Promise.reject(new Error("ENOTFOUND")),
  };
  return { asked, answer };
}

t.test("the name of an address counts if it leads back there", async (t) => {
  let nowMs = 0;
  const { asked, answer } = resolver(
    { "10.0.0.1": "a.example", "10.0.0.2": "a.example", "fd00::1": "b.example" },
    { "a.example": ["10.0.0.9", "10.0.0.1"], "b.example": ["fd00:0::1"] },
  );
  const names = new HostNames({ began() {}, turn: (action) => action(), nowMs: () => nowMs }, answer);
  const find = (address: string) =>
    new Promise((resolve) => names.find(address, (name, error) => resolve(error?.code ?? name)));
  t.equal(await find("10.0.0.1"), "a.example");
  t.equal(await find("10.0.0.2"), undefined, "somebody else's name");
  t.equal(await find("10.0.0.3"), undefined);
  t.equal(await find("fd00::1"), "b.example");
  t.equal(await find("10.0.0.1"), "a.example");
  t.equal(asked.length, 4, "it is kept");
  nowMs = 60_000;
  t.equal(await find("10.0.0.1"), "a.example");
  t.equal(asked.length, 5, "for a short time");

  const many = Array.from({ length: 150 }, (_, at) => find(`10.9.0.${at}`));
  t.equal((await Promise.all(many)).filter((each) => each === "53300").length, 50, "only so many at once");
  t.equal(await find("10.0.0.1"), "a.example");
});

t.test("host names as in pg_hba.conf", async (t) => {
  t.ok(isNamed("A.example", "a.Example"));
  t.ok(isNamed("a.b.example", ".b.example"));
  t.notOk(isNamed("ab.example", "b.example"));
  t.notOk(isNamed("b.example", ".b.example"));
});
