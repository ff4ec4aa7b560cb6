/** What a faked replay server leaves behind. */
import { spawn } from "node:child_process";
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { makePostgresTempDirectory, postgresUser, sendSignal } from "@quorate/common";
import t from "tap";
import { replayArchive } from "../src/archive-replay.ts";

/** A process that has ended has no arguments, even before its parent has noticed. */
const runs = (pid: number): boolean =>
  existsSync(`/proc/${pid}`) && readFileSync(`/proc/${pid}/cmdline`).length > 0;

t.test("no restore_command outlives a replay", async (t) => {
  const root = await makePostgresTempDirectory("quorate-orphans-");
  t.teardown(() => rmSync(root, { recursive: true, force: true }));
  const inside = (name: string): string => path.join(root, name);
  const program = (name: string, text: string): void =>
    writeFileSync(inside(name), `#!/bin/sh\n${text}\n`, { mode: 0o755 });
  const data = inside("data");
  mkdirSync(data);
  program("pg_controldata", "");
  program("pgbackrest", `trap '' TERM INT QUIT\necho $$ >> '${root}'/"$3"\nwhile :; do sleep 1; done`);
  program(
    "postgres",
    `setsid "$2.replay/pgbackrest-archive-get" &\nuntil [ -s '${root}/fetches' ]; do sleep 0.05; done\nexit 1`,
  );
  const other = spawn(inside("pgbackrest"), [`--pg1-path=${data}2`, "archive-get", "other"], {
    stdio: "ignore",
  });
  const backup = spawn(inside("pgbackrest"), [`--pg1-path=${data}`, "backup", "other"], { stdio: "ignore" });
  const fetch = `'${root}/pgbackrest' '--pg1-path=${data}' archive-get fetches`;
  const replay = replayArchive({
    binDir: root,
    data,
    owner: postgresUser(),
    osUser: "postgres",
    getScript: `#!/bin/sh\necho $$ > '${root}/script'\nfor try in 1 2 3; do ${fetch}; done\n`,
    timeline: 1,
    target: { kind: "latest" },
    endLsn: 0n,
    logFile: inside("log"),
    signal: AbortSignal.timeout(120_000),
  });
  const left = (): number[] =>
    ["script", "fetches"]
      .flatMap((name) => readFileSync(inside(name), "utf8").trim().split("\n").map(Number))
      .filter(runs);
  try {
    await t.rejects(replay, { code: "replay_failed" });
    t.same(left(), []);
    t.ok(
      [other, backup].every(({ pid }) => runs(pid ?? 0)),
      "other work goes on",
    );
  } finally {
    other.kill("SIGKILL");
    backup.kill("SIGKILL");
    for (const pid of left()) {
      sendSignal(pid, "SIGKILL");
    }
  }
});
