// needs: nothing
import { globSync, readFileSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";

const read = (file: string): string => readFileSync(path.join(repoRoot, file), "utf8");

test("each program explains itself", async (t) => {
  const scripts: Record<string, string> = JSON.parse(read("package.json")).scripts;
  const fromScripts = Object.values(scripts).flatMap(
    (command) => /^(?:nice )?node (\S+\.(?:ts|js))/.exec(command)?.[1] ?? [],
  );
  const programs = new Set([
    ...fromScripts,
    ...[...read("CONTRIBUTING.md").matchAll(/^\| `([\w./-]+\.ts)` \|/gm)].map(([, file = ""]) => file),
    ...[...read("bench/main.ts").matchAll(/^ {2}\["([a-z-]+)",/gm)].map(([, name]) => `bench/${name}.ts`),
    ...globSync(["scripts/*.{ts,js}", "!(node_modules|build)/bin/*.js"], {
      cwd: repoRoot,
    }),
  ]);
  for (const program of programs) {
    const { stdout } = await run(process.execPath, [path.join(repoRoot, program), "--help"], {
      timeoutMs: 60_000,
    });
    t.match(stdout, /^Usage: /m, program);
  }
  const { stdout } = await run(path.join(repoRoot, ".ci/run"), ["--help"]);
  t.match(stdout, /^Usage: /m, ".ci/run");
});
