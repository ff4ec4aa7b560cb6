// needs: postgres
/** Who may log in from where: proxies that name their clients, the gateway's rules, and the server's own. */
import { execFileSync } from "node:child_process";
import { lookupService } from "node:dns/promises";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { messageOf, poll, run } from "@quorate/common";
import { Random } from "@quorate/lab/random.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { cancelRequest, startup } from "@quorate/wire/build.ts";
import pg from "pg";
import t from "tap";
import { parseConfig } from "../src/config/config.ts";
import { binaryHeader, startBalancer } from "./lib/balancer.ts";
import { startTestGateway, type TestGateway } from "./lib/gateway.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql(
  "create role staff; create role ann login password 'p' in role staff; create role bob login password 'p'; " +
    "create role repl login replication password 'p'; create database shop; create database ann",
);

const directory = mkdtempSync(path.join(tmpdir(), "gateway-entry-"));
t.teardown(() => rmSync(directory, { recursive: true }));
const [certFile, keyFile] = ["cert.pem", "key.pem"].map((name) => path.join(directory, name)) as [
  string,
  string,
];
const certificate =
  "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=localhost";
execFileSync("openssl", [...certificate.split(" "), "-keyout", keyFile, "-out", certFile], {
  stdio: "ignore",
});

const server = { host: "127.0.0.1", port: postgres.port };
const scram = { method: "scram", user: "postgres" };

/** A port that leads to `to`, from this address of the machine. */
async function from(address: string, to: number, ...said: (Buffer | string)[]): Promise<number> {
  const balancer = await startBalancer(to, address, said);
  t.teardown(() => balancer.close());
  return balancer.port;
}

async function psql(port: number, conninfo: string, sql = "select current_user"): Promise<string> {
  const args = ["-X", "-A", "-t", "-d", `host=127.0.0.1 port=${port} ${conninfo}`, "-c", sql];
  const options = { env: { PGPASSWORD: "p" }, timeoutMs: 20_000 };
  try {
    return (await run(path.join(postgres.build.bin, "psql"), args, options)).stdout.trim();
  } catch (error) {
    return messageOf(error);
  }
}

const addresses = async (gateway: TestGateway): Promise<string[]> => {
  const console = await gateway.client({ database: "quorate" });
  const { rows } = await console.query<{ address: string }>("show clients");
  await console.end();
  return rows.map(({ address }) => address);
};

t.test("behind a proxy a client keeps its address", async (t) => {
  const gateway = await startTestGateway(server, {
    proxyFrom: ["127.0.0.2"],
    tls: { certFile, keyFile },
  });
  t.teardown(() => gateway.close());
  const header = binaryHeader({ source: "203.0.113.9", port: 40_000, more: 90 });
  const port = await from("127.0.0.2", gateway.port, header);
  const client = new pg.Client({ host: "127.0.0.1", port, user: "postgres", database: "postgres" });
  await client.connect();
  t.same(await addresses(gateway), ["203.0.113.9:40000"]);
  await client.end();

  const inPieces = await from(
    "127.0.0.2",
    gateway.port,
    ...[9, 14, 30].map((end, at, ends) => header.subarray(ends[at - 1] ?? 0, end)),
    header.subarray(30),
  );
  for (const [name, behind] of Object.entries({ whole: port, "in pieces": inPieces })) {
    for (const tls of ["sslmode=disable", "sslmode=require", "sslmode=require sslnegotiation=direct"]) {
      t.equal(await psql(behind, `user=postgres dbname=postgres ${tls}`, "select 1"), "1", `${name}, ${tls}`);
    }
  }
  const text = await from("127.0.0.2", gateway.port, "PROXY TCP6 2001:db8::9 ::1 40000 5432\r\n");
  const other = new pg.Client({ host: "127.0.0.1", port: text, user: "postgres", database: "postgres" });
  await other.connect();
  t.same(await addresses(gateway), ["[2001:db8::9]:40000"]);
  await other.end();

  const refused = gateway.worker.shared.tally.loginsFailed;
  const check = await from("127.0.0.2", gateway.port, binaryHeader({ command: 0, family: 0 }));
  (await RawClient.open(check)).close();
  t.equal(
    await psql(check, "user=postgres dbname=postgres", "select 1"),
    "1",
    "it may also speak for itself",
  );
  t.equal(gateway.worker.shared.tally.loginsFailed, refused, "a health check is no failed login");

  const without = await from("127.0.0.2", gateway.port);
  t.match(
    await psql(without, "user=postgres dbname=postgres sslmode=disable"),
    /must begin with a header of the PROXY protocol/,
  );
  const stranger = await RawClient.open(await from("127.0.0.3", gateway.port, header));
  stranger.send(startup([["user", "postgres"]]));
  t.same(await stranger.until(1), [], "from elsewhere nobody may name another address");
  t.equal(gateway.worker.shared.tally.loginsFailed, refused + 2);
});

t.test("a proxy's client can cancel its query", async (t) => {
  const gateway = await startTestGateway(server, { proxyFrom: ["127.0.0.0/8"] });
  t.teardown(() => gateway.close());
  const port = await from("127.0.0.1", gateway.port, binaryHeader({ source: "203.0.113.9" }));
  const client = await RawClient.open(port);
  client.send(startup(Object.entries({ user: "postgres", database: "postgres" })));
  const key = (await client.until(1)).find(({ type }) => type === "K")?.body ?? Buffer.alloc(0);
  client.send(wire.query("select pg_sleep(60)"));
  const busy =
    "select count(*) from pg_stat_activity where query like 'select pg_sleep%' and state = 'active'";
  await poll(async () => (await postgres.sql(busy)) === "1", { what: "the query to run", timeoutMs: 20_000 });
  (await RawClient.open(port)).send(cancelRequest(key));
  t.match(readable(await client.until(1)).join(), /57014/);
  client.close();
});

t.test("a header that doesn't end costs no more than a login that doesn't", async (t) => {
  const gateway = await startTestGateway(server, {
    proxyFrom: ["127.0.0.1"],
    limits: { loginTimeoutMs: 500 },
  });
  t.teardown(() => gateway.close());
  const client = await RawClient.open(gateway.port);
  client.send(binaryHeader({ source: "203.0.113.9", more: 3_000 }).subarray(0, 2_000));
  t.match(readable(await client.until(1)).join(), /due to timeout/);
});

t.test("the gateway's rules", async (t) => {
  const access = [
    { user: "bob", address: "127.0.0.3", action: "reject" },
    { type: "hostssl", address: "127.0.0.4/31", action: "allow" },
    {
      database: ["shop", "replication"],
      user: ["ann", "bob", "repl"],
      address: "127.0.0.0/30",
      action: "allow",
    },
    { database: "quorate", user: "postgres", address: "127.0.0.1", action: "allow" },
  ];
  const config = { access, authentication: scram, tls: { certFile, keyFile } };
  const gateway = await startTestGateway(server, { ...config, admin: { users: ["postgres", "ann"] } });
  t.teardown(() => gateway.close());
  const [two, three, four] = (await Promise.all(
    [2, 3, 4].map((last) => from(`127.0.0.${last}`, gateway.port)),
  )) as [number, number, number];
  const ofAnn = "user=ann dbname=shop sslmode=disable";
  t.equal(await psql(two, ofAnn), "ann");
  t.equal(await psql(three, ofAnn), "ann");
  t.match(
    await psql(three, "user=bob dbname=shop sslmode=disable"),
    /the gateway's access rules reject connection for host "127\.0\.0\.3", user "bob", database "shop", no encryption/,
  );
  t.match(
    await psql(four, ofAnn),
    /no access rule of the gateway for host "127\.0\.0\.4", user "ann", database "shop", no encryption/,
  );
  t.equal(await psql(four, "user=ann dbname=shop sslmode=require"), "ann", "with TLS");
  t.match(
    await psql(two, "user=ann dbname=postgres sslmode=disable"),
    /no access rule .* database "postgres"/,
  );

  // The console and replication are no way around them.
  t.match(await psql(two, "user=ann dbname=quorate sslmode=disable", "show pools"), /no access rule/);
  t.match(
    await psql(two, "user=ann dbname=quorate replication=true sslmode=disable", "show pools"),
    /no access rule .* database "quorate"/,
    "nor the console as replication",
  );
  const stream = "user=repl replication=true sslmode=disable";
  t.match(await psql(two, stream, "IDENTIFY_SYSTEM"), /^\d+\|/);
  t.match(
    await psql(four, stream, "IDENTIFY_SYSTEM"),
    /no access rule of the gateway for replication connection from host "127\.0\.0\.4", user "repl", no encryption/,
  );
  t.match(
    await psql(four, "user=repl dbname=shop replication=database sslmode=disable", "IDENTIFY_SYSTEM"),
    /no access rule/,
  );

  const open = { listen: { port: 0 }, server, ...config, access: undefined };
  gateway.worker.reconfigure(parseConfig(open));
  t.equal(await psql(four, ofAnn), "ann", "control: without rules everybody may");
});

t.test("rules about roles, regular expressions and host names", async (t) => {
  const { hostname } = await lookupService("127.0.0.1", 0);
  const access = [
    { user: "+staff", address: "127.0.0.2", action: "allow" },
    { database: "/^s.{3}$", user: "/^[ab]", address: "127.0.0.3", action: "allow" },
    { user: "/^b", address: hostname, action: "reject" },
    { address: hostname, action: "allow" },
  ];
  const gateway = await startTestGateway(server, { access, authentication: scram });
  t.teardown(() => gateway.close());
  const ports = await Promise.all([1, 2, 3, 4].map((last) => from(`127.0.0.${last}`, gateway.port)));
  const seen: string[] = [];
  for (const [at, port] of ports.entries()) {
    for (const [user, database] of ["ann shop", "ann ann", "bob shop"].map((each) => each.split(" "))) {
      const answer = await psql(port, `user=${user} dbname=${database} sslmode=disable`);
      seen.push(`${at + 1} ${user} ${database}: ${/no access rule|reject/.exec(answer)?.[0] ?? answer}`);
    }
  }
  t.same(seen, [
    ...["1 ann shop: ann", "1 ann ann: ann", "1 bob shop: reject"],
    ...["2 ann shop: ann", "2 ann ann: ann", "2 bob shop: no access rule"],
    ...["3 ann shop: ann", "3 ann ann: no access rule", "3 bob shop: bob"],
    ...["4 ann shop: no access rule", "4 ann ann: no access rule", "4 bob shop: no access rule"],
  ]);
});

t.test("the server's own rules, as on a direct connection", async (t) => {
  const file = await postgres.sql("show hba_file");
  const before = readFileSync(file, "utf8");
  t.teardown(() => writeFileSync(file, before));
  const gateway = await startTestGateway(server, {
    authentication: { ...scram, pgHba: true, keepMs: 0 },
  });
  const blind = await startTestGateway(server, { authentication: { ...scram, keepMs: 0 } });
  t.teardown(() => Promise.all([gateway.close(), blind.close()]));
  // The gateway itself gets in with all.
  const own =
    "local all postgres trust\nhost all postgres 127.0.0.1/32 trust\nhost all,replication all 127.0.0.1/32 scram-sha-256\n";
  const write = (rules: string): void => {
    writeFileSync(file, own + rules);
    gateway.worker.reconfigure(gateway.worker.config); // it asks for them again at once
  };
  const use = async (rules: string): Promise<void> => {
    const loaded = await postgres.sql("select pg_conf_load_time()");
    write(rules);
    await postgres.sql("select pg_reload_conf()");
    const reloaded = `select pg_conf_load_time() > '${loaded}'`;
    await poll(async () => (await postgres.sql(reloaded)) === "t", { what: "the rules", timeoutMs: 20_000 });
  };
  const places = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];
  const ways = await Promise.all(
    places.map(async (place) => ({
      place,
      direct: await from(place, postgres.port),
      pooled: await from(place, gateway.port),
      blind: await from(place, blind.port),
    })),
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
  const random = new Random(7);
  const users = ["all", "ann", "+staff", "bob,ann", "+bob"];
  const databases = ["all", "shop", "sameuser", "replication", "shop,ann"];
  const masks = ["all", "127.0.0.2/32", "127.0.0.2/31", "127.0.0.4 255.255.255.252", "::/0", "samehost"];
  const line = (): string =>
    [
      random.pick(["host", "host", "hostnossl", "hostssl", "local"]),
      random.pick(databases),
      random.pick(users),
    ].join(" ");
  const seen = new Set<string>();
  let blindly = 0;
  for (let round = 0; round < 25; round++) {
    const lines = Array.from({ length: 4 }, () => {
      const start = line();
      const method = random.pick(["scram-sha-256", "scram-sha-256", "reject"]);
      return `${start}${start.startsWith("local") ? "" : ` ${random.pick(masks)}`} ${method}`;
    });
    const rules = lines.join("\n");
    await use(`${rules}\n`);
    for (let each = 0; each < 4; each++) {
      const way = random.pick(ways);
      const [user, database] = [random.pick(["ann", "bob"]), random.pick(["shop", "ann"])];
      const wanted = await verdict(way.direct, user, database);
      seen.add(wanted.slice(0, 20));
      const got = await verdict(way.pooled, user, database);
      blindly += (await verdict(way.blind, user, database)) === wanted ? 0 : 1;
      if (got !== wanted) {
        t.equal(got, wanted, `${user} from ${way.place} to ${database}:\n${rules}`);
      }
    }
  }
  t.same(
    [...seen].sort(),
    ["in", "no pg_hba.conf entry", "pg_hba.conf rejects c"].map((text) => text.slice(0, 20)),
  );
  t.ok(blindly > 10, "control: without the setting, the address counts for nothing");

  const [{ pooled }] = ways as [(typeof ways)[number]];
  const told = async (rules: string, user = "ann"): Promise<string> => {
    write(rules);
    return verdict(pooled, user, "shop");
  };
  const rest = "host all all all scram-sha-256\n";
  t.match(await told(`host all al l all scram\n${rest}`), /has an error/);
  t.match(await told("hostssl all all all scram-sha-256\n"), /no pg_hba\.conf entry/);
  t.match(await told("host all all all ident\n"), /wants authentication method "ident" .* only without/);
  const nobody = await told("host all all 10.0.0.0/8 scram-sha-256\n", "nobody");
  t.match(nobody, /no pg_hba\.conf entry/, "a role that doesn't exist is refused like others");

  const stream = "user=repl replication=true sslmode=disable";
  write("host replication repl 127.0.0.2/32 scram-sha-256\n");
  t.match(await psql(pooled, stream, "IDENTIFY_SYSTEM"), /^\d+\|/);
  write(rest);
  t.match(await psql(pooled, stream, "IDENTIFY_SYSTEM"), /no pg_hba\.conf entry for replication connection/);
  write("");
  t.match(
    await psql(pooled, "user=postgres dbname=quorate sslmode=disable", "show pools"),
    /no pg_hba\.conf/,
  );

  await postgres.sql(
    "create role reader login password 'p'; " +
      "grant select (rolname, rolpassword, rolcanlogin, rolvaliduntil) on pg_authid to reader",
  );
  const passwordFile = path.join(directory, "password");
  writeFileSync(passwordFile, "p\n");
  write(rest);
  const reading = await startTestGateway(server, {
    authentication: { ...scram, user: "reader", passwordFile, pgHba: true, keepMs: 0 },
  });
  t.teardown(() => reading.close());
  const missing = "permission denied for function pg_hba_file_rules";
  t.equal(await verdict(reading.port, "ann", "shop"), missing);
  await postgres.sql("grant execute on function pg_hba_file_rules() to reader");
  t.equal(await verdict(reading.port, "ann", "shop"), "in", "its account needs no more than this");
});
