/** pgbench on shards, with fixed seeds. After each run the sums must agree, and the tables must be those of one server. */
import { hash } from "node:crypto";
import type { Suite, Way } from "../context.ts";
import { Answers, type Database, linesOf, newDatabase } from "./target.ts";

/** A branch is a tenant: 40 of them, each with 10 tellers and 100 accounts. */
const tenants = `
alter table pgbench_branches add primary key (bid);
alter table pgbench_tellers add primary key (bid, tid), add foreign key (bid) references pgbench_branches;
alter table pgbench_accounts add primary key (bid, aid), add foreign key (bid) references pgbench_branches;
alter table pgbench_history add foreign key (bid, aid) references pgbench_accounts;
insert into pgbench_branches (bid, bbalance) select b, 0 from generate_series(1, 40) b;
insert into pgbench_tellers (bid, tid, tbalance) select b, t, 0 from generate_series(1, 40) b, generate_series(1, 10) t;
insert into pgbench_accounts (bid, aid, abalance) select b, a, 0 from generate_series(1, 40) b, generate_series(1, 100) a`;

/** The lower tenant comes first, so that two transfers can't wait for each other. */
const choice = `\\set bid random(1, 39)
\\set other random(:bid + 1, 40)
\\set aid random(1, 100)
\\set tid random(1, 10)
\\set delta random(-5000, 5000)
\\set back -:delta
`;

const book = (bid: string, delta: string): string => `
update pgbench_accounts set abalance = abalance + ${delta} where bid = ${bid} and aid = :aid;
select abalance from pgbench_accounts join pgbench_branches using (bid) where bid = ${bid} and aid = :aid;
update pgbench_tellers set tbalance = tbalance + ${delta} where bid = ${bid} and tid = :tid;
update pgbench_branches set bbalance = bbalance + ${delta} where bid = ${bid};
insert into pgbench_history (tid, bid, aid, delta, mtime) values (:tid, ${bid}, :aid, ${delta}, current_timestamp);
`;

const [own, other] = [book(":bid", ":delta"), book(":other", ":back")];
const scripts: Readonly<Record<string, string>> = {
  "one tenant": `begin;${own}end;`,
  "two tenants": `begin;${own}${other}end;`,
  "pipeline for one tenant": `\\startpipeline\nbegin;${own}end;\n\\endpipeline`,
  "pipeline for two tenants, without BEGIN": `\\startpipeline${own}${other}\\endpipeline`,
  "pipeline with two transactions": `\\startpipeline${own}\\syncpipeline${other}\\endpipeline`,
};

const balances = [
  "pgbench_accounts (abalance, bid, aid)",
  "pgbench_tellers (tbalance, bid, tid)",
  "pgbench_branches (bbalance, bid)",
  "pgbench_history (delta, bid, tid, aid)",
];

async function stateOf(database: Database): Promise<string> {
  const tables: string[][] = [];
  for (const table of balances) {
    tables.push(await linesOf(database, table));
  }
  const sums = tables.map((lines) => lines.reduce((sum, line) => sum + Number.parseInt(line, 10), 0));
  if (new Set(sums).size > 1) {
    throw new Error(`the sums differ: ${sums.join(", ")}`);
  }
  return `sum ${sums[0]}, rows ${tables.map(({ length }) => length)}, ${hash("md5", tables.join())}`;
}

async function bench(database: Database, mode: string, seed: number, script?: string): Promise<string> {
  const args = ["-n", `--random-seed=${seed}`, "-M", mode, "-c", "4", "-j", "4", "-t", "25"];
  const said = await database.client(
    "pgbench",
    script === undefined ? args : [...args, "-f", "-"],
    {},
    script,
  );
  if (!/actually processed: 100\/100\n.*failed transactions: 0 /.test(said)) {
    throw new Error(said);
  }
  return stateOf(database);
}

const answers = new Answers();
const modes = ["simple", "extended", "prepared"];

/** Its accounts and its history are sharded by the account. So most transactions commit on two shards. */
async function asItComes(way: Way): Promise<void> {
  const database = await newDatabase(way);
  await database.place("alter database $database set quorate.shard_by = 'aid'");
  for (const steps of ["dtGvp", "dtgvp"]) {
    const state = database.client("pgbench", ["-i", "-q", "-I", steps]).then(() => stateOf(database));
    await answers.note(way, `pgbench -i -I ${steps}`, state);
  }
  for (const [seed, mode] of modes.entries()) {
    await answers.note(way, `its own script, ${mode}`, bench(database, mode, seed));
  }
}

async function withTenants(way: Way): Promise<void> {
  const database = await newDatabase(way);
  await database.place("alter database $database set quorate.shard_by = 'bid'");
  await database.client("pgbench", ["-i", "-I", "t"]);
  await database.sql(tenants);
  let seed = 0;
  for (const mode of modes) {
    for (const [name, script] of Object.entries(scripts)) {
      if (mode !== "simple" || !name.startsWith("pipeline")) {
        await answers.note(way, `${name}, ${mode}`, bench(database, mode, ++seed, `${choice}${script}\n`));
      }
    }
  }
}

export const pgbench: Suite = {
  title: "pgbench as it comes, and with 40 tenants",
  known: [],
  async run(way) {
    await asItComes(way);
    await withTenants(way);
    return answers.of(way);
  },
};
