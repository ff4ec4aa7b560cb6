// needs: postgres, java, mvn
// timeout: 40 minutes
/** Debezium's embedded engine follows a bank. It needs Java 25, mvn and Maven Central. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { cp, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { createInterface } from "node:readline";
import { poll, run, sendSignal } from "@quorate/common";
import { test } from "tap";
import { accounts } from "../shards/lib/bank.ts";
import { readBooks } from "../shards/lib/books.ts";
import { patience, reshard, startBank } from "./published-bank.ts";

type Event = {
  readonly op?: "r" | "c" | "u";
  readonly after: Readonly<Record<string, number>>;
  readonly source: { readonly table: string; readonly lsn: number };
};

/** Those of docs/change-feed.md, and what an embedded engine needs. */
function propertiesFor(url: string, directory: string): string[] {
  const { hostname, port, username, password, pathname } = new URL(url);
  return Object.entries({
    name: "bank",
    "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
    "offset.storage": "org.apache.kafka.connect.storage.FileOffsetBackingStore",
    "offset.storage.file.filename": path.join(directory, "offsets"),
    "offset.flush.interval.ms": 200,
    "converter.schemas.enable": false,
    "topic.prefix": "bank",
    "database.hostname": hostname,
    "database.port": port,
    "database.user": decodeURIComponent(username),
    "database.password": decodeURIComponent(password),
    "database.dbname": pathname.slice(1),
    "plugin.name": "pgoutput",
    "publication.name": "debezium",
    "publication.autocreate.mode": "filtered",
    "schema.exclude.list": "quorate.*",
    "snapshot.isolation.mode": "repeatable_read",
    "heartbeat.interval.ms": 1_000,
    "retriable.restart.connector.wait.ms": 1_000,
    // So the bank's tables are large ones.
    "database.options": "-c quorate.staged_limit=1kB",
    "snapshot.fetch.size": 7,
  }).map(([name, value]) => `${name}=${value}`);
}

test("Debezium gets a first copy and every change", async (t) => {
  const cwd = await mkdtemp(path.join(tmpdir(), "quorate-debezium-"));
  await cp(path.join(import.meta.dirname, "debezium"), cwd, { recursive: true });
  const copyLibraries = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies";
  await run("mvn", ["-B", "-q", copyLibraries, "-DoutputDirectory=lib"], { cwd, timeoutMs: 900_000 });
  const { cluster, bank } = await startBank(t, { most: 3 });

  const events: Event[] = [];
  let said = "";
  const startEngine = (): (() => Promise<unknown>) => {
    const engine = spawn(
      "java",
      ["-XX:TieredStopAtLevel=1", "-cp", "lib/*", "Engine.java", ...propertiesFor(cluster.url, cwd)],
      {
        cwd,
      },
    );
    const closed = once(engine, "close");
    engine.stderr.on("data", (text) => {
      said = `${said}${text}`.slice(-8_000);
    });
    // A kill may cut the last line.
    createInterface(engine.stdout).on(
      "line",
      (line) => void (/^\{"before".*"ts_ns":\d+\}$/.test(line) && events.push(JSON.parse(line))),
    );
    return () => {
      engine.kill("SIGKILL");
      return closed;
    };
  };
  let stopEngine = startEngine();
  t.teardown(() => stopEngine().then(() => rm(cwd, { recursive: true })));

  const of = (table: string): Event[] => events.filter(({ source }) => source.table === table);
  const entries = (): Set<string> =>
    new Set(of("entries").map(({ after }) => `${after["account"]} ${after["id"]}`));
  const until = (wanted: number, what: string) =>
    poll(() => entries().size >= wanted, {
      what,
      ...patience,
      seen: () => `${entries().size} of ${wanted} entries; ${said}`,
    });
  const goesOn = async (after: string): Promise<void> => {
    await bank.progress();
    await until(bank.committed * 2, `the entries after ${after}`);
    t.pass(`it goes on after ${after}`);
  };

  await poll(() => events.some(({ op }) => op === "c"), {
    what: "the first change",
    ...patience,
    seen: () => said,
  });
  const copied = of("accounts").filter(({ op }) => op === "r");
  t.equal(
    copied.reduce((sum, { after }) => sum + Number(after["balance"]), 0),
    accounts * 1_000,
    "whole transfers",
  );
  cluster.shard("s2").killPostgres(await cluster.shard("s2").leader());
  await goesOn("a shard's crash");
  await cluster.waitUntilWhole(patience.timeoutMs);
  await reshard(cluster, bank, "split", "s2", "--into", "s2,s3");
  await goesOn("a split");
  t.equal(of("entries").length, entries().size, "nothing has come twice");
  const falls = [...Map.groupBy(of("accounts"), ({ after }) => after["id"]).values()].flatMap((each) =>
    each.filter(
      ({ source }, at) => source.lsn <= (each[at - 1]?.source.lsn ?? 0) && each[at - 1]?.op !== "r",
    ),
  );
  t.same(falls, [], "the positions of an account's changes rise");

  await stopEngine();
  await bank.progress();
  stopEngine = startEngine();
  await goesOn("the engine's death");
  sendSignal(await cluster.gatewayPid(), "SIGKILL");
  await goesOn("the gateway's death");
  const copies = events.filter(({ op }) => op === "r").map(({ after }) => JSON.stringify(after));
  t.equal(copies.length, new Set(copies).size, "it has copied only once");

  // Debezium then takes a snapshot of its own, and begins at home's position.
  await stopEngine();
  await rm(path.join(cwd, "offsets"));
  await bank.progress();
  events.length = 0;
  stopEngine = startEngine();
  await goesOn("a new copy with the old slot");
  await goesOn("more transfers");

  await bank.stop();
  await poll(async () => (await cluster.prepared()).length === 0, { what: "the last commits", ...patience });
  const books = await readBooks(cluster);
  await until(books.entries.length, "the last entries");
  const balances = (): Map<unknown, unknown> =>
    new Map(of("accounts").map(({ after }) => [after["id"], after["balance"]]));
  await poll(() => books.accounts.every(({ id, balance }) => balances().get(id) === balance), {
    what: "the balances",
    ...patience,
  });
  t.same([...entries()].length, books.entries.length);
  t.same([...new Set(events.map(({ source }) => source.table))].sort(), ["accounts", "entries"]);
});
