// needs: postgres, go, java, mvn
// timeout: 60 minutes
/**
 * Each driver wakes a cluster, with a new connection and with an old one. It needs
 * python3, go, mvn and their registries.
 *
 * A client reads numbers. It inserts each one, and prints it with the id of its connection. The id shows whether a
 * pool has hidden an error.
 */
import { spawn } from "node:child_process";
import { cp, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { createInterface } from "node:readline";
import { run } from "@quorate/common";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { askOnce, suspendWhole } from "@quorate/lab/clusters/sleeper.ts";
import t from "tap";

const versions = { asyncpg: "0.32.0", sqlalchemy: "2.1.10", pgx: "v5.13.0", pgjdbc: "42.7.13" };
const cwd = await mkdtemp(path.join(tmpdir(), "quorate-drivers-"));
t.teardown(() => rm(cwd, { recursive: true }));
t.before(async () => {
  await cp(path.join(import.meta.dirname, "drivers"), cwd, { recursive: true });
  for (const [program = "", ...args] of [
    `python3 -m pip install -q --no-compile --target . psycopg[binary,pool] psycopg2-binary asyncpg==${versions.asyncpg} sqlalchemy==${versions.sqlalchemy}`,
    "go mod init client",
    `go get github.com/jackc/pgx/v5@${versions.pgx}`,
    "go build -mod=mod",
    `mvn -B -q org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy -Dartifact=org.postgresql:postgresql:${versions.pgjdbc} -DoutputDirectory=${cwd}`,
    "npm install --prefix . postgres@3.4.9",
  ].map((line) => line.split(" "))) {
    await run(program, args, { cwd, timeoutMs: 900_000 });
  }
});

const postgresJs = `const sql = require("postgres")(process.argv[1], { max: 1 });
require("readline").createInterface(process.stdin).on("line", async (n) => {
  const rows = await sql\`insert into kept values (\${n}) returning n\`;
  console.log(rows[0].n + " " + rows.state.pid);
});`;

const clients: Record<string, (url: URL) => [string, ...string[]]> = {
  "psycopg 3": ({ href }) => ["python3", "client.py", "psycopg3", href],
  "SQLAlchemy with psycopg2": ({ href }) => ["python3", "client.py", "psycopg2", href],
  asyncpg: ({ href }) => ["python3", "client.py", "asyncpg", href],
  pgx: ({ href }) => ["./client", href],
  "postgres.js": ({ href }) => [process.execPath, "-e", postgresJs, href],
  pgjdbc: ({ host, pathname, username, password }) => [
    "java",
    ...["-XX:TieredStopAtLevel=1", "-cp", `postgresql-${versions.pgjdbc}.jar`, "client.java"],
    `jdbc:postgresql://${host}${pathname}?user=${username}&password=${password}`,
  ],
};

const cluster = await TestCluster.prepare(t, { asMachines: false, gateway: true, zones: "a" });
t.before(async () => {
  await cluster.up();
  await askOnce(cluster, "create table kept (n int)");
});

for (const [name, command] of Object.entries(clients)) {
  t.test(name, async (t) => {
    await askOnce(cluster, "truncate kept");
    await suspendWhole(cluster);
    const [program, ...args] = command(new URL(gatewayUrl(cluster.open) ?? ""));
    const client = spawn(program, args, { cwd, stdio: ["pipe", "pipe", "inherit"] });
    t.teardown(() => void client.kill());
    client.stdin.on("error", () => undefined); // a client that has ended gives no answer
    const lines = createInterface(client.stdout)[Symbol.asyncIterator]();
    const ask = async (n: number): Promise<string> => {
      client.stdin.write(`${n}\n`);
      return String((await lines.next()).value);
    };
    const first = await ask(1);
    t.match(first, /^1 -?\d+$/, "a new connection wakes it");
    // pgjdbc prepares a statement on the server at its fifth use.
    for (let n = 2; n < 8; n++) {
      await ask(n);
    }
    await suspendWhole(cluster);
    t.equal(await ask(8), first.replace("1", "8"), "the same connection wakes it again");
    t.equal(await askOnce(cluster, "select count(*) from kept"), "8");
  });
}
