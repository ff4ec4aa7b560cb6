/** The part "mix" of bench/shards.ts: eight kinds of statements that an application with tenants sends. */
import { readdirSync, readFileSync, rmSync } from "node:fs";
import path from "node:path";
import { placing } from "@quorate/lab/load/tpcc.ts";
import { percentile } from "@quorate/lab/statistics.ts";
import { distributing } from "./shards-citus.ts";
import { type Cost, connect, pgbench, type Side, type Site, type Target } from "./shards-site.ts";

const tenants = 1_000;

const keys = { tenants: "id", events: "tenant", jobs: "tenant" };

/** Citus can't distribute "members", whose unique column lacks the key. */
const placements = {
  shards: placing({ ...keys, members: "tenant" }),
  unsharded: "",
  citus: distributing(keys),
};

/** Ids that scripts insert are random, so that no statement waits for a block of a sequence. */
export const mixSql = (rows: number, side: keyof typeof placements): string => `
CREATE TABLE tenants (id int PRIMARY KEY, name text NOT NULL, balance bigint NOT NULL DEFAULT 0) WITH (fillfactor = 50);
CREATE TABLE events (tenant int, id bigint, ticket int, created timestamptz NOT NULL DEFAULT now(), cents int NOT NULL,
  PRIMARY KEY (tenant, id));
CREATE TABLE jobs (tenant int, id bigint, created timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (tenant, id));
CREATE TABLE members (tenant int NOT NULL, email text NOT NULL UNIQUE);
CREATE INDEX ON events (ticket);
CREATE INDEX ON events (created);
CREATE INDEX ON jobs (created);
${placements[side]}
CREATE FUNCTION bill(who int, event bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  before bigint;
BEGIN
  SELECT balance INTO before FROM tenants WHERE id = who;
  INSERT INTO events (tenant, id, cents) VALUES (who, event, 1);
  UPDATE tenants SET balance = balance + 1 WHERE id = who;
  RETURN before;
END $$;
INSERT INTO tenants SELECT n, 'tenant ' || n FROM generate_series(1, ${tenants}) n;
INSERT INTO events SELECT 1 + n % ${tenants}, n, n, now() - n * interval '1 second', n % 97 FROM generate_series(1, ${rows}) n;
VACUUM ANALYZE tenants, events;`;

const draw = `\\set tenant random(1, ${tenants})\n\\set id random(1000000000, 4000000000000000000)\n`;
const add = (tenant: string): string => `UPDATE tenants SET balance = balance + 1 WHERE id = :${tenant};\n`;

/** Each with its number of clients. The report comes before the scripts that add rows, so that both sides have the same. */
export const mixScripts = (rows: number): Readonly<Record<string, readonly [string, number]>> => ({
  "a report": [
    "SELECT t.id, t.name, sum(cents) FROM tenants t JOIN events e ON e.tenant = t.id GROUP BY 1, 2 ORDER BY 3 DESC, 1 LIMIT 10;\n",
    1,
  ],
  "a row by another column": [
    `\\set ticket random(1, ${rows})\nSELECT * FROM events WHERE ticket = :ticket;\n`,
    4,
  ],
  "the newest 20 rows": ["SELECT * FROM events ORDER BY created DESC LIMIT 20;\n", 4],
  "a transaction of a tenant": [
    `${draw}BEGIN;\nSELECT * FROM tenants WHERE id = :tenant;\nSELECT * FROM events WHERE tenant = :tenant ORDER BY id LIMIT 5;
INSERT INTO events (tenant, id, cents) VALUES (:tenant, :id, 1);\n${add("tenant")}COMMIT;\n`,
    4,
  ],
  // The lower id comes first, so these can't deadlock.
  "a commit of two tenants": [
    `\\set one random(1, ${tenants - 1})\n\\set other random(:one + 1, ${tenants})\nBEGIN;\n${add("one")}${add("other")}COMMIT;\n`,
    4,
  ],
  "an undeclared function": [`${draw}SELECT bill(:tenant, :id);\n`, 4],
  "a job of a queue": [
    `${draw}INSERT INTO jobs (tenant, id) VALUES (:tenant, :id);
DELETE FROM jobs WHERE (tenant, id) IN (SELECT tenant, id FROM jobs ORDER BY created LIMIT 1 FOR UPDATE SKIP LOCKED);\n`,
    4,
  ],
  "an insert of a unique value": [`${draw}INSERT INTO members VALUES (:tenant, :id);\n`, 4],
});

/** Citus refuses the first, and doesn't enforce the uniqueness of the second. */
export const notOnCitus: readonly string[] = ["a job of a queue", "an insert of a unique value"];

/**
 * `trips`: the requests that all servers together answer for each run of the script, as SHOW STATS counts them.
 * Without a gateway it is NaN.
 */
export type MixCost = Cost & { readonly p99Us: number; readonly trips: number };

async function requestsOf(side: Side | Target): Promise<number> {
  if (!("gatewayPid" in side)) {
    return Number.NaN;
  }
  const url = new URL(side.url);
  url.pathname = "quorate";
  const client = await connect({ url: url.href });
  const { rows } = await client
    .query<{ name: string; value: string }>("SHOW STATS")
    .finally(() => client.end());
  return Number(rows.find(({ name }) => name === "server_round_trips")?.value);
}

export async function measureMix(
  site: Site,
  side: Target,
  [script, clients]: readonly [string, number],
  seconds: number,
): Promise<MixCost> {
  const file = site.fileOf("mix", script);
  const directory = path.dirname(file);
  const args = ["-f", file, "-M", "extended", "-l", "--log-prefix", path.join(directory, "latencies")];
  const before = await requestsOf(side);
  const cost = await pgbench(side, args, { seconds }, clients);
  const requests = (await requestsOf(side)) - before;
  const latencies: number[] = [];
  for (const name of readdirSync(directory).filter((each) => each.startsWith("latencies"))) {
    for (const line of readFileSync(path.join(directory, name), "utf8").split("\n").slice(0, -1)) {
      latencies.push(Number(line.split(" ")[2]));
    }
    rmSync(path.join(directory, name));
  }
  latencies.sort((one, other) => one - other);
  return { ...cost, p99Us: percentile(latencies, 0.99), trips: requests / latencies.length };
}
