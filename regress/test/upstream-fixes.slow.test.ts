// needs: postgres
/**
 * Runs the tests in PostgreSQL's style that come with our fixes of its faults (extension/patches/tests/README.md).
 * If QUORATE_STOCK_POSTGRES names a stock installation, each must also fail there.
 */
import { cp, readdir, rm } from "node:fs/promises";
import path from "node:path";
import { makePostgresTempDirectory, runAsPostgres } from "@quorate/common";
import { systemHas } from "@quorate/config/programs/postgres/plan.ts";
import { stockBin } from "@quorate/lab/servers/stock.ts";
import { test } from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { fixTestsIn } from "../../scripts/lib/postgres/fixes.ts";
import { repoRoot } from "../../scripts/lib/repo.ts";

const build = await ensurePostgres({ flavour: "patched" });
const stock = await stockBin("patched");

/** Returns the script's results, with its diagnostics. */
async function prove(script: string, bin: string): Promise<string> {
  const directory = await makePostgresTempDirectory("qfix-");
  try {
    await cp(path.join(fixTestsIn(repoRoot), script), path.join(directory, script));
    const { stdout, stderr, code } = await runAsPostgres(
      "env",
      [
        `PATH=${bin}:/usr/bin:/bin`,
        `PG_REGRESS=${path.join(build.sourceTree, "src/test/regress/pg_regress")}`,
        `TESTDATADIR=${directory}/data`,
        `TESTLOGDIR=${directory}/log`,
        ...["perl", "-I", path.join(build.sourceTree, "src/test/perl"), script],
      ],
      { cwd: directory, timeoutMs: 300_000, okCodes: Array.from({ length: 256 }, (_, each) => each) },
    );
    return `${stdout}${stderr}exit code ${code}`;
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
}

const skip = !systemHas("perl5/IPC/Run.pm") && "needs the Perl module IPC::Run";

for (const script of (await readdir(fixTestsIn(repoRoot))).filter((name) => name.endsWith(".pl"))) {
  test(script, { skip, timeout: 600_000 }, async (t) => {
    t.match(await prove(script, build.bin), /^ok 1 .*exit code 0$/ms);
    if (stock !== build.bin) {
      const output = await prove(script, stock);
      t.match(output, /^not ok /m, "control: it fails on stock PostgreSQL");
      t.comment(output);
    }
  });
}
