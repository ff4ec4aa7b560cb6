// needs: postgres, clang-format-22, clang-tidy-22
/** The format and the lint of all C files but those in .ci/older-c-files. */
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import { test } from "tap";
import { ensurePostgres } from "../scripts/build-postgres.ts";
import { repoRoot } from "../scripts/lib/repo.ts";

const options = { cwd: repoRoot, okCodes: [0, 1], timeoutMs: 600_000 };
const { bin } = await ensurePostgres();
const pgConfig = async (option: string) => (await run(path.join(bin, "pg_config"), [option])).stdout.trim();
const headers = [await pgConfig("--includedir-server"), await pgConfig("--includedir")];

/** What the tool objects to, or nothing. */
async function objections(tool: string, args: string[]): Promise<string> {
  const { code, stdout, stderr } = await run(tool, args, options);
  return code === 0 ? "" : `exit code ${code}\n${stdout}${stderr}`;
}

const format = (file: string) =>
  objections("clang-format-22", ["--style=file:.clang-format", "--dry-run", "--Werror", file]);

function lint(file: string): Promise<string> {
  // As in PostgreSQL, a header of the extension relies on its includer for postgres.h.
  const prelude = /^extension\/.*\.h$/.test(file) ? ["-include", "postgres.h"] : [];
  const includes = ["-Iextension/src", ...headers.flatMap((directory) => ["-isystem", directory])];
  const flags = ["-xc", "-std=gnu23", "-D_GNU_SOURCE=", '-DQUORATE_SQL_VERSION="0"', ...includes, ...prelude];
  // Each header is linted by itself, so that the older ones stay out.
  return objections("clang-tidy-22", [
    "--config-file=.clang-tidy",
    "--header-filter=",
    "--quiet",
    file,
    "--",
    ...flags,
  ]);
}

test("new C files have the format, and pass the linter", async (t) => {
  const older = readFileSync(path.join(repoRoot, ".ci/older-c-files"), "utf8").split("\n");
  const listed = await run(
    "git",
    ["ls-files", "--cached", "--others", "--exclude-standard", "*.[ch]"],
    options,
  );
  const files = listed.stdout
    .split("\n")
    .filter((file) => file !== "" && existsSync(path.join(repoRoot, file)));
  t.ok(files.includes("extension/src/quorate.h"), "C files are found");
  for (const file of files.filter((each) => !older.includes(each))) {
    t.equal(await format(file), "", `clang-format-22 -i ${file}`);
    t.equal(await lint(file), "", `the lint of ${file}`);
  }
});

test("control: each tool objects to a bad file, and not to a good one", async (t) => {
  const good =
    '#include "postgres.h"\n\nint\nfirst(const int *values)\n{\n\tif (values == NULL)\n\t\treturn 0;\n\treturn *values;\n}\n';
  const directory = t.testdir({
    "good.c": good,
    "spaces.c": good.replaceAll("\t", "  "),
    "null.c": good.replace("==", "!="),
  });
  const at = (file: string) => path.join(directory, file);
  t.same([await format(at("good.c")), await lint(at("good.c"))], ["", ""]);
  t.match(await format(at("spaces.c")), /code should be clang-formatted/);
  t.match(await lint(at("null.c")), /core\.NullDereference/);
});
