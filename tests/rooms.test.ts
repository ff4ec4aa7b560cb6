// needs: nothing
/**
 * Who imports whom: the column "may use" of ARCHITECTURE.md, compared with the imports between the rooms, and the
 * order of the sharding code's folders in quorate.h, compared with what their C files use.
 */
import { execFileSync } from "node:child_process";
import { existsSync, globSync, readFileSync } from "node:fs";
import path from "node:path";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";
import { folderOf, upwardUses } from "./lib/c-uses.ts";

/** `program`: it starts the other's main file, and imports nothing of it. */
type Use = {
  readonly from: string;
  readonly to: string;
  readonly program: boolean;
  /** From the tests beside a package. */
  readonly beside: boolean;
};

/** What a room may import, which programs it may start, and what only its tests may import; "everything": any room. */
type Row = {
  readonly imports: readonly string[];
  readonly programs: readonly string[];
  readonly inTests: readonly string[];
};

const read = (file: string): string => readFileSync(path.join(repoRoot, file), "utf8");

const sources = execFileSync("git", ["ls-files", "-z", "*.ts", "*.js"], { cwd: repoRoot, encoding: "utf8" })
  .split("\0")
  .filter((file) => file.includes("/") && !file.startsWith(".") && existsSync(path.join(repoRoot, file)));

/** These folders only group packages. */
const withoutGroup = (file: string): string => file.replace(/^(lib|services|test-tools)\//, "");

const roomOf = (file: string): string => withoutGroup(file).split("/")[0] ?? "";

/** Tests beside a package. */
const isBeside = (file: string): boolean => /^[^/]+\/test\//.test(withoutGroup(file));

/** Every import, also a dynamic one, and every program that is looked up to be started. */
const importPattern =
  /\bfrom\s+"(?<from>[^"]+)"|\bimport\s*\(?\s*"(?<plain>[^"]+)"|\bimport\.meta\.resolve\(\s*"(?<started>[^"]+)"/g;

function usesOf(file: string, text: string): Use[] {
  return [...text.matchAll(importPattern)].flatMap(({ groups = {} }) => {
    const name = groups["from"] ?? groups["plain"] ?? groups["started"] ?? "";
    const own = /^@quorate\/([^/]+)/.exec(name)?.[1];
    const target = name.startsWith(".") ? path.join(path.dirname(file), name) : undefined;
    const room = own ?? (target && roomOf(target));
    if (room === undefined || room === roomOf(file)) {
      return [];
    }
    const to = isBeside(target ?? "") ? `${room} test` : room;
    const program = groups["started"] !== undefined && name.endsWith("main.ts");
    return [{ from: roomOf(file), to, program, beside: isBeside(file) }];
  });
}

/** The rows of the table; what is in brackets is for readers. */
function rowsOf(architecture: string): ReadonlyMap<string, Row> {
  const lines = architecture.split("\n").filter((line) => line.startsWith("| `"));
  return new Map(
    lines.flatMap((line) => {
      const [, rooms = "", , mayUse = ""] = line.split("|");
      const items = mayUse
        .replace(/\([^)]*\)/g, "")
        .split(/[,;]/)
        .map((item) => item.trim());
      const programs = items.flatMap((item) => /^(\S+) as a program$/.exec(item)?.[1] ?? []);
      const inTests = items.flatMap((item) => /^(\S+) in tests$/.exec(item)?.[1] ?? []);
      const row = { imports: items.filter((item) => /^\S+$/.test(item)), programs, inTests };
      return [...rooms.matchAll(/`(?:[a-z-]+\/)?([a-z-]+)\/`/g)].map(([, room = ""]) => [room, row] as const);
    }),
  );
}

function isAllowed({ to, program, beside }: Use, { imports, programs, inTests }: Row): boolean {
  if (to.endsWith(" test")) {
    return false;
  }
  if (imports.includes("everything") || imports.includes(to)) {
    return true;
  }
  return (program && programs.includes(to)) || (beside && ["lab", "scripts", ...inTests].includes(to));
}

/** What the table doesn't allow, as "from -> to". */
function violations(
  files: ReadonlyMap<string, string>,
  rows: ReadonlyMap<string, Row>,
): Record<string, number> {
  const found: Record<string, number> = {};
  for (const [file, text] of files) {
    const row = rows.get(roomOf(file)) ?? { imports: [], programs: [], inTests: [] };
    for (const use of usesOf(file, text)) {
      if (isAllowed(use, row)) {
        continue;
      }
      const arrow = `${use.from}${use.beside ? " test" : ""} -> ${use.to}`;
      found[arrow] = (found[arrow] ?? 0) + 1;
    }
  }
  return found;
}

test("a package imports what ARCHITECTURE.md lets it use", async (t) => {
  const rows = rowsOf(read("ARCHITECTURE.md"));
  const rooms = [...new Set(sources.map(roomOf))];
  t.same(
    rooms.filter((room) => !rows.has(room)),
    [],
    "each room with sources is in the table",
  );
  // This file's controls break the rules.
  const others = sources.filter((file) => file !== "tests/rooms.test.ts");
  const files = new Map(others.map((file) => [file, read(file)]));
  t.same(violations(files, rows), {});
});

test("the table lets a library import only libraries", async (t) => {
  const rows = rowsOf(read("ARCHITECTURE.md"));
  const libraries = new Set(sources.filter((file) => file.startsWith("lib/")).map(roomOf));
  for (const library of libraries) {
    t.same(
      rows.get(library)?.imports.filter((room) => room !== "nothing" && !libraries.has(room)),
      [],
      library,
    );
  }
});

test("a package explains itself, and is imported by its name", async (t) => {
  const { workspaces }: { workspaces: string[] } = JSON.parse(read("package.json"));
  const texts = sources.map((file) => ({ file, text: read(file) }));
  for (const room of workspaces) {
    t.ok(existsSync(path.join(repoRoot, room, "README.md")), `${room}/README.md`);
    const name = `@quorate/${path.basename(room)}`;
    t.has(JSON.parse(read(`${room}/package.json`)), { name, exports: { "./*": "./src/*" } }, name);
    if (room === "test-tools/lab") {
      continue; // all of it is for others
    }
    const others = texts.filter(({ file }) => roomOf(file) !== roomOf(`${room}/x`));
    const around = new RegExp(`from "(\\.\\./)+([a-z-]+/)?${path.basename(room)}/src/`);
    t.same(
      others.filter(({ text }) => around.test(text)).map(({ file }) => file),
      [],
      `${name} is imported by its name`,
    );
  }
});

/** These families of the table have the verbs that make a cluster on this machine, and name their bodies. */
const onThisMachine = ["operations/backups.ts", "operations/machine.ts"];

test("an operation knows its provider only by the interface", async (t) => {
  const importsProvider = (file: string): boolean => /"(\.\.\/)+providers\//.test(read(file));
  const operations = sources.filter((file) => /^lib\/control\/src\/(?!providers\/|deployment\/)/.test(file));
  t.same(
    operations.filter(importsProvider).map((file) => path.relative("lib/control/src", file)),
    onThisMachine,
  );
});

test("an operation doesn't ask what kind of deployment it has", async (t) => {
  const asksForKind = (text: string): boolean =>
    /provider\.kind\b|\bisLocal\(|\bfile\.joined\b|\.dir [!=]== undefined/.test(text);
  const operations = sources.filter((file) => /control\/src\/(?!providers\/|deployment\/)/.test(file));
  t.same(
    operations.filter((file) => asksForKind(read(file))).map((file) => file.replace(/.*control\/src\//, "")),
    ["operations/row.ts"],
    "only the table of capabilities gets the kind",
  );
  t.ok(asksForKind('if (cluster.provider.kind === "fleet") {'), "control");
});

test("control: what isn't allowed is found", async (t) => {
  const rows = rowsOf(
    "| `a/`, `b/` | x | c (types); d as a program; f in tests |\n| `e/` | y | everything |",
  );
  const found = (file: string, text: string) => violations(new Map([[file, text]]), rows);
  t.same(found("a/src/x.ts", 'import {\n  y,\n} from "@quorate/c/y.ts";'), {});
  t.same(found("b/src/x.ts", 'export * from "../../e/y.ts";'), { "b -> e": 1 });
  t.same(found("b/src/x.ts", 'import "@quorate/e";\nawait import("../../e/y.ts");'), { "b -> e": 2 });
  t.same(found("a/src/x.ts", 'import.meta.resolve("@quorate/d/main.ts")'), {});
  t.same(found("a/src/x.ts", 'import { main } from "@quorate/d/main.ts";'), { "a -> d": 1 });
  t.same(found("a/src/x.ts", 'import { y } from "../../scripts/y.ts";'), { "a -> scripts": 1 });
  t.same(found("a/test/x.ts", 'import { y } from "../../scripts/y.ts";'), {});
  t.same(found("a/test/x.ts", 'import { y } from "@quorate/f/y.ts";'), {});
  t.same(found("a/src/x.ts", 'import { y } from "@quorate/f/y.ts";'), { "a -> f": 1 });
  t.same(found("a/test/x.ts", 'import type { y } from "../../e/y.ts";'), { "a test -> e": 1 });
  t.same(found("e/x.ts", 'import { y } from "../a/src/y.ts";'), {});
  t.same(found("e/x.ts", 'import { y } from "../a/test/y.ts";'), { "e -> a test": 1 });
  t.same(found("a/test/x.ts", 'import { y } from "@quorate/lab/y.ts";'), {});
  t.same(found("a/src/x.ts", 'import { y } from "@quorate/lab/y.ts";'), { "a -> lab": 1 });
});

/** Don't add to this list: move the function down, or pass it as an argument. */
const cycles = [
  // The triggers that wait include the actions of far keys, so a level settles those keys between its triggers.
  // The far keys in turn decide which later levels must wait.
  "triggers/waiting.c -> far/",
];

test("a folder of the sharding code uses only those that quorate.h lists after it", async (t) => {
  const root = "extension/src/sharding";
  const names = globSync("**/*.[ch]", { cwd: path.join(repoRoot, root) });
  const files = new Map(names.map((name) => [name, read(`${root}/${name}`)]));
  const listed = read("extension/src/quorate.h").matchAll(/^ \*\tsharding\/(\w+\/)\t/gm);
  const order = ["./", ...[...listed].map(([, folder = ""]) => folder)];
  t.same(order.toSorted(), [...new Set(names.map(folderOf))].sort(), "each folder is listed once");
  const found = upwardUses(files, order);
  t.same(Object.fromEntries([...found].filter(([arrow]) => !cycles.includes(arrow))), {});
  t.same(
    cycles.filter((arrow) => !found.has(arrow)),
    [],
    "each exception is still needed",
  );
});

test("control: a use of a higher folder's C code is found", async (t) => {
  const high =
    "int\t\t\tlevel = 0;\nstatic int\town;\n\nvoid\nrun(void)\n{\n}\n\nstatic void\nhelp(void)\n{\n}\n";
  const found = (file: string, text: string) => {
    const files = new Map([
      ["high/a.c", high],
      ["low/b.c", "void\nserve(void)\n{\n}\n"],
      [file, text],
    ]);
    return Object.fromEntries(upwardUses(files, ["./", "high/", "low/"]));
  };
  t.same(found("low/x.c", '#include "sharding/high/high.h"'), { "low/x.c -> high/": ["high/high.h"] });
  t.same(found("low/x.c", '#include "../high/high.h"'), { "low/x.c -> high/": ["high/high.h"] });
  t.same(found("low/x.c", '#include "sharding/hooks.h"'), { "low/x.c -> ./": ["hooks.h"] });
  t.same(found("low/x.c", "\trun();\n\tlevel++;"), { "low/x.c -> high/": ["run", "level"] });
  t.same(found("low/low.h", "extern void run(void);"), { "low/low.h -> high/": ["run"] });
  t.same(found("low/x.c", '\t/* run() */ help("level", own);'), {});
  t.same(found("high/x.c", '#include "sharding/low/low.h"\n\tserve();\n\trun();'), {});
});
