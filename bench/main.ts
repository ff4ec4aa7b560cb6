/** `npm run bench -- NAME [options]`: the table of benchmarks. */
import path from "node:path";
import { runInForeground } from "../scripts/lib/foreground.ts";

/** By the name of the file in this directory. */
const benchmarks = new Map([
  ["adopt", "the pause when a cluster takes over from stock PostgreSQL or Patroni, at several sizes"],
  ["backup", "backups and restores, beside plain pgBackRest"],
  ["bulk", "COPY, VACUUM and the like, beside stock synchronous replication"],
  ["by-id", "a row of a sharded table by its id alone, beside its key"],
  ["capacity", "the throughput of 1, 4 and 8 shards, with a CPU quota for each shard and each gateway"],
  ["commit", "commits of bare servers, beside stock synchronous replication"],
  ["failover", "the write gap when the leader is killed, beside Patroni"],
  ["fleet", "one gateway with many tenants, beside PgBouncer"],
  ["fleet-orchestrator", "one orchestrator with many clusters"],
  ["gateway", "the gateway's memory and unusual loads, beside PgBouncer"],
  ["growth", "unattended growth from one shard to four, under load, kills and migrations"],
  ["idle", "what an idle node costs"],
  ["insight", "memory, disk and the commands of diagnosis with 10,000 tables"],
  ["large-texts", "large statements, and another client's wait beside them"],
  ["many-tables", "a definition among 20 and among 2,000 sharded tables"],
  ["materializer", "an import, beside pg_dump and a subscription"],
  ["moves", "the rows that isolating a tenant copies, and its pauses"],
  ["regions", "a standby region 40 ms away: commits, a switch, a promotion"],
  ["rest", "REST, beside a server written for the purpose"],
  ["routing", "what it costs the gateway to route a statement"],
  ["shards", "what shards cost"],
  ["size", "an operator's work on a database of N and of 10 N megabytes"],
  ["split", "the latency of a steady load before and during a split, with a CPU quota for each shard"],
  ["stack", "the whole product, beside Patroni, etcd, PgBouncer and pgBackRest"],
  ["tracing", "what traces cost"],
  ["unique", "an INSERT with a unique value over all shards, beside one without"],
]);

const usage = `Usage: npm run bench -- NAME [options]    (NAME --help lists the options)

${[...benchmarks].map(([name, what]) => `  ${name.padEnd(20)}${what}\n`).join("")}`;

const [name = "", ...options] = process.argv.slice(2);
if (benchmarks.has(name)) {
  process.exitCode = await runInForeground([path.join(import.meta.dirname, `${name}.ts`), ...options]);
} else if (name === "--help") {
  process.stdout.write(usage);
} else {
  process.stderr.write(`${name === "" ? "" : `There is no benchmark "${name}".\n`}${usage}`);
  process.exitCode = 2;
}
