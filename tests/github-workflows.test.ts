// needs: actionlint
/** The workflows for GitHub can't be run here, so actionlint reads them. */
import { globSync, readFileSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";

const lint = (files: string[]) => run("actionlint", files, { cwd: repoRoot, okCodes: [0, 1] });

test("the workflows are valid, and one of them runs CI", async (t) => {
  t.has(await lint(globSync(".github/workflows/*.y*ml", { cwd: repoRoot })), { code: 0, stdout: "" });
  const workflow = readFileSync(path.join(repoRoot, ".github/workflows/ci.yml"), "utf8");
  t.match(workflow, "- run: .ci/run\n");
  const directory = t.testdir({ "bad.yml": workflow.replace("github.ref", "github.rev") });
  t.match(
    await lint([path.join(directory, "bad.yml")]),
    { code: 1, stdout: /"rev" is not defined/ },
    "control",
  );
});
