/** Builds that are interrupted, fail, or may not happen, and what a person sees of them. */
import { spawn } from "node:child_process";
import { hash } from "node:crypto";
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { isAlive, poll, run, sendSignal } from "@quorate/common";
import { buildPostgres, execute, isComplete } from "@quorate/config/programs/postgres/build.ts";
import { noChanges, planBuild } from "@quorate/config/programs/postgres/plan.ts";
import { terminalProgress, timeLeft } from "@quorate/config/programs/progress.ts";
import { test } from "tap";
import { repoRoot } from "../lib/repo.ts";

test("the processes of a build end with it, even after SIGKILL", async (t) => {
  const directory = t.testdir();
  const like = "sh -c 'echo $$ > draft; mv draft pid; exec sleep 600' & wait";
  const source = `const { execute } = await import(${JSON.stringify(import.meta.resolve("@quorate/config/programs/postgres/build.ts"))});
    await execute({ what: "compiling", log: "log" }, ".", "sh", ["-c", ${JSON.stringify(like)}]);`;
  const builder = spawn(process.execPath, ["--input-type=module", "--eval", source], { cwd: directory });
  t.teardown(() => builder.kill("SIGKILL"));
  const file = path.join(directory, "pid");
  await poll(() => existsSync(file), { what: "the compiler to start", timeoutMs: 60_000 });
  const compiler = Number(readFileSync(file, "utf8"));
  t.teardown(() => isAlive(compiler) && sendSignal(compiler, "SIGKILL"));
  t.ok(isAlive(compiler), "control");
  builder.kill("SIGKILL");
  await t.resolves(poll(() => !isAlive(compiler), { what: "the compiler to end", timeoutMs: 20_000 }));
});

test("a build starts afresh in the rubble of an interrupted one", async (t) => {
  const key = "18.0-release-0";
  const makefile =
    "world-bin:\n\techo $(COPT) > made\ninstall-world-bin:\n\tmkdir ../install && cp made ../install\n";
  const top = t.testdir({
    source: { configure: "#!/bin/sh\n", Makefile: makefile },
    [key]: { src: { "half.o": "" } },
  });
  chmodSync(path.join(top, "source/configure"), 0o755);
  const tarball = path.join(top, "postgresql-18.0.tar.bz2");
  await run("tar", ["--create", "--bzip2", "--file", tarball, "source"], { cwd: top });
  const cache = mkdtempSync(path.join(tmpdir(), "quorate-cache-"));
  chmodSync(cache, 0o755);
  t.teardown(() => rmSync(cache, { recursive: true }));
  t.intercept(process, "env", {
    value: { ...process.env, QUORATE_CACHE_DIR: cache, QUORATE_SOURCE_DIR: top },
  });
  const release = { major: 18, version: "18.0", sha256: hash("sha256", readFileSync(tarball)) };
  const directory = path.join(top, key);
  const stages: string[] = [];
  await buildPostgres(planBuild(noChanges, release, "release"), directory, (stage) => stages.push(stage));
  t.ok(isComplete(directory));
  t.notOk(existsSync(path.join(directory, "src/half.o")));
  t.equal(readFileSync(path.join(directory, "install/made"), "utf8"), "-g1\n");
  t.match([...new Set(stages)], { length: 4, 1: /build\.log/ }, "a few steps, and where the rest is");
});

test("the quick rules optimize only hot code, and compile a file again that a header disturbs", async (t) => {
  const source = (name: string) => `#include "postgres.h"\nint ${name}(void) { return 1; }\n`;
  const top = t.testdir({
    "quick.mk": readFileSync(path.join(repoRoot, "lib/config/src/programs/postgres/quick.mk")),
    include: { "postgres.h": "", "postgres_fe.h": "", "funcapi.h": "typedef int taken;\n" },
    backend: {
      Makefile: "subdir = src/backend/commands\nCFLAGS = -O2\nCPPFLAGS = -I../include\ngenerated-headers:\n",
      "copy.c": source("copy"),
      "view.c": source("view"),
      "async.c": source("taken"),
      "broken.c": source("broken()"),
    },
  });
  const env = { MAKEFILES: path.join(top, "quick.mk"), MAKEFLAGS: "", LC_ALL: "C" };
  const make = async (...args: string[]) =>
    (await run("make", args, { cwd: path.join(top, "backend"), env, timeoutMs: 120_000 })).stdout;
  await make("quick-headers");
  t.notMatch(await make("-n", "copy.o"), / -Og /);
  t.match(await make("-n", "view.o"), / -Og /);
  t.equal(
    await make("-s", "copy.o", "view.o", "async.o"),
    "src/backend/commands/async.c: compiling it in the ordinary way\n",
  );
  t.ok(existsSync(path.join(top, "backend/async.o")));
  await t.rejects(make("-s", "broken.o"), /broken\.c:2:.*error/);
});

test("a step is quiet, and its failure shows the end of the log", async (t) => {
  const directory = t.testdir();
  const step = { what: "compiling", log: path.join(directory, "log") };
  await execute(step, directory, "echo", ["fine"]);
  await t.rejects(
    execute(step, directory, "sh", ["-c", "echo x.c: error$((1 + 1)) >&2; exit 2"]),
    /compiling failed \(exit code 2\).*x\.c: error2/s,
  );
});

test("a test doesn't compile PostgreSQL", async (t) => {
  const cache = t.testdir();
  const env = { QUORATE_CACHE_DIR: cache, QUORATE_NO_BUILD: "1" };
  await t.rejects(
    run(process.execPath, [path.join(repoRoot, "scripts/build-postgres.ts"), "--major", "17"], { env }),
    /a test doesn't compile it.*npm run build:postgres -- --major 17/,
  );
  t.notOk(existsSync(path.join(cache, "postgres")));
});

test("progress: a line now and then in a log, and one line on a terminal", async (t) => {
  t.equal(timeLeft(0.01, 60_000), "1 %");
  t.equal(timeLeft(0.25, 60_000), "25 %, about 3 min left");
  t.equal(timeLeft(1.1, 60_000), "99 %, less than a minute left");
  const written = (isTTY: boolean): string[] => {
    const lines: string[] = [];
    let nowMs = 0;
    const progress = terminalProgress("X", { isTTY, write: (line) => lines.push(line) }, () => nowMs);
    for (; nowMs <= 100_000; nowMs += 5000) {
      progress("compiling", nowMs / 300_000);
    }
    return lines;
  };
  t.match(written(false), { length: 3, 1: /X: compiling, 15 %, about 4 min left\n$/ });
  t.match(
    written(true).filter((line) => !line.startsWith("\x1b[A")),
    { length: 1 },
  );
});
