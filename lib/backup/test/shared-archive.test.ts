/** archive_command for two repositories. A script stands in for pgBackRest, and a file tells it how to behave. */
import { chmodSync, existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { isAlive, poll, run } from "@quorate/common";
import { testBackupConfig } from "@quorate/lab/samples/backups.ts";
import { type Test, test } from "tap";
import { writePushScripts } from "../src/backup-environment.ts";
import { backupPaths } from "../src/pgbackrest-conf.ts";

const standIn = `#!/bin/sh
root=$(dirname "\${1#--config=}")
for file; do true; done
echo $$ > "$root/pid"
[ ! -e "$root/fails" ] || { echo "unable to connect"; exit 49; }
[ ! -e "$root/hangs" ] || exec sleep 600
cp "$file" "$root/taken/"
`;

/** It says that the disk has 30 GB free. */
const statStandIn = `#!/bin/sh\necho '30 * ${2 ** 30}'\n`;

type Choice = "first" | "second";
const nameOf = (number: number): string => `0000000100000000000000${String(number).padStart(2, "0")}`;

/** The usual limit is four segments. */
function node(t: Test, archive: { limitBytes?: number } = { limitBytes: 64 * 2 ** 20 }) {
  const dir = t.testdir({ pgbackrest: standIn, stat: statStandIn, data: { pg_wal: { archive_status: {} } } });
  chmodSync(path.join(dir, "pgbackrest"), 0o755);
  chmodSync(path.join(dir, "stat"), 0o755);
  const config = testBackupConfig({
    pgbackrest: path.join(dir, "pgbackrest"),
    archive,
  });
  const pathsOf = (choice: Choice) => backupPaths(dir, config, "h", choice);
  const at = (choice: Choice, name: string): string => path.join(pathsOf(choice).root, name);
  for (const choice of ["first", "second"] as const) {
    for (const name of ["queue", "taken"]) {
      mkdirSync(at(choice, name), { recursive: true });
    }
    writeFileSync(pathsOf(choice).readyFile, "");
  }
  const archiveOf = (choice: Choice) => ({ config, stanza: "main", paths: pathsOf(choice) });
  writePushScripts([archiveOf("first"), archiveOf("second")], undefined);
  const numbers = (choice: Choice, name: string): number[] =>
    readdirSync(at(choice, name)).map((each) => Number(each.slice(-2)));
  const inData = (name: string): string => path.join(dir, "data/pg_wal", name);
  return {
    at,
    inData,
    state: (choice: Choice) => ({ taken: numbers(choice, "taken"), queue: numbers(choice, "queue") }),
    async archive(number: number): Promise<number> {
      writeFileSync(inData(nameOf(number)), `WAL ${number}`);
      const env = { PATH: `${dir}:${process.env["PATH"]}` };
      const options = { cwd: path.join(dir, "data"), env, okCodes: [0, 1, 49], timeoutMs: 120_000 };
      const { code } = await run(pathsOf("first").pushScript, [`pg_wal/${nameOf(number)}`], options);
      writeFileSync(inData(nameOf(number)), "used again");
      return code;
    },
  };
}

for (const [down, up] of [
  ["first", "second"],
  ["second", "first"],
] as const) {
  test(`while the ${down} repository fails, the other gets all WAL, and a bounded queue waits`, async (t) => {
    const { at, state, archive } = node(t);
    writeFileSync(at(down, "fails"), "");
    t.equal(await archive(1), 0);
    t.same(
      [state(up), state(down)],
      [
        { taken: [1], queue: [] },
        { taken: [], queue: [1] },
      ],
    );
    t.equal(
      readFileSync(at(down, `queue/${nameOf(1)}`), "utf8"),
      "WAL 1",
      "a copy, which Postgres can't overwrite",
    );
    t.match(readFileSync(at(down, "push.error"), "utf8"), /^49\nunable to connect/);
    rmSync(at(down, "pid"));
    for (const number of [2, 3, 4, 5]) {
      t.equal(await archive(number), 0);
    }
    t.notOk(existsSync(at(down, "pid")), "one with a queue isn't waited for");
    t.same(
      [state(up).taken, state(down).queue],
      [
        [1, 2, 3, 4, 5],
        [2, 3, 4, 5],
      ],
    );
    t.same([existsSync(at(down, "push.dropped")), existsSync(at(up, "push.dropped"))], [true, false]);
  });
}

test("a segment counts as archived only if a repository has it", async (t) => {
  const { at, state, archive } = node(t);
  writeFileSync(at("second", "fails"), "");
  await archive(1);
  writeFileSync(at("first", "fails"), "");
  t.equal(await archive(2), 49);
  t.same([state("first").queue, state("second").queue], [[], [1]], "it stays in pg_wal");
  rmSync(at("second", "fails"));
  t.equal(await archive(2), 0, "one with a queue is asked when the other fails");
  t.same(
    [state("first"), state("second")],
    [
      { taken: [1], queue: [2] },
      { taken: [2], queue: [1] },
    ],
  );
});

test("a push that hangs is ended before Postgres gets its segment back", async (t) => {
  const { at, inData, state, archive } = node(t);
  writeFileSync(at("first", "hangs"), "");
  const archived = archive(1);
  const pid = await poll(
    () => existsSync(at("first", "pid")) && Number(readFileSync(at("first", "pid"), "utf8")),
    { what: "the push", timeoutMs: 60_000 },
  );
  t.equal(await archived, 0);
  t.same([state("first").queue, state("second").taken], [[1], [1]]);
  await t.resolves(poll(() => !isAlive(Number(pid)), { what: "the end of the push", timeoutMs: 60_000 }));
  for (const number of [2, 3, 4, 5, 6]) {
    writeFileSync(inData(`archive_status/${nameOf(number)}.ready`), "");
  }
  t.equal(await archive(2), 0);
  t.same(state("second").taken, [1], "beyond the limit of pg_wal, WAL is dropped for both");
});

test("without a limit, WAL is dropped only when the disk is nearly full", async (t) => {
  const { at, inData, state, archive } = node(t, {});
  const keepFree = (size: string) =>
    writeFileSync(inData("../quorate.conf"), `quorate_disk.min_free = '${size}'\n`);
  const many = Array.from({ length: 300 }, (_, number) => String(number).padStart(24, "0"));
  keepFree("1024MB");
  writeFileSync(at("second", "fails"), "");
  for (const name of many) {
    writeFileSync(path.join(at("second", "queue"), name), "");
  }
  t.equal(await archive(1), 0);
  t.equal(state("second").queue.length, 301, "the queue of one repository grows beyond 4 GB");
  keepFree("20GB");
  await archive(2);
  t.same(state("first").taken, [1, 2], "a short backlog is archived, however full the disk is");
  t.ok(existsSync(at("second", "push.dropped")), "but a long queue loses its oldest segments");
  t.equal(state("second").queue.length, 256, "until it has 4 GB, so that the data gets the room");

  for (const name of many) {
    writeFileSync(inData(`archive_status/${name}.ready`), "");
  }
  writeFileSync(at("first", "fails"), "");
  for (const size of ["1024MB", "500", "2 GB", "65536kB", "0"]) {
    keepFree(size);
    t.equal(await archive(3), 49, `WAL waits in pg_wal with a minimum of ${size}`);
  }
  t.notOk(existsSync(at("first", "push.dropped")));
  keepFree("20GB");
  t.equal(await archive(3), 0);
  t.ok(existsSync(at("first", "push.dropped")), "it is dropped before writes are refused");
});
