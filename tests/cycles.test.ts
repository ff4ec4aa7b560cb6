// needs: nothing
/** No import cycle spans two folders. Imports of types count, too: the linter sees only cycles at run time. */
import { execFileSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";

type Graph = ReadonlyMap<string, readonly string[]>;

const importPattern =
  /^(?:import|export)\s[^;"]*?\bfrom\s+"([^"]+)"|^import\s+"([^"]+)"|\bimport\(\s*"([^"]+)"/gm;

/** `resolve` returns the file of another package's module. */
function graphOf(texts: ReadonlyMap<string, string>, resolve: (name: string) => string | undefined): Graph {
  const importsOf = (file: string, text: string): string[] =>
    [...text.matchAll(importPattern)].flatMap(([, from, plain, dynamic]) => {
      const name = from ?? plain ?? dynamic ?? "";
      return name.startsWith(".") ? path.join(path.dirname(file), name) : (resolve(name) ?? []);
    });
  return new Map([...texts].map(([file, text]) => [file, importsOf(file, text)]));
}

/** The strongly connected components that have files of several folders, by Tarjan's algorithm. */
function cyclesOverFolders(graph: Graph): string[][] {
  const found: string[][] = [];
  const stack: string[] = [];
  const depths = new Map<string, number>();
  const visit = (file: string): number => {
    const known = depths.get(file);
    if (known !== undefined) {
      return known;
    }
    const depth = stack.push(file) - 1;
    depths.set(file, depth);
    const lowest = Math.min(depth, ...(graph.get(file) ?? []).map(visit));
    if (lowest === depth) {
      const files = stack.splice(depth);
      for (const each of files) {
        depths.set(each, Number.POSITIVE_INFINITY);
      }
      if (new Set(files.map((each) => path.dirname(each))).size > 1) {
        found.push(files.sort());
      }
    }
    return lowest === depth ? Number.POSITIVE_INFINITY : lowest;
  };
  for (const file of graph.keys()) {
    visit(file);
  }
  return found;
}

test("no import cycle spans two folders", async (t) => {
  const files = execFileSync("git", ["ls-files", "-z", "*.ts"], { cwd: repoRoot, encoding: "utf8" })
    .split("\0")
    .filter((file) => file !== "" && existsSync(path.join(repoRoot, file)));
  const texts = new Map(files.map((file) => [file, readFileSync(path.join(repoRoot, file), "utf8")]));
  const graph = graphOf(texts, (name) =>
    name.startsWith("@quorate/")
      ? path.relative(repoRoot, fileURLToPath(import.meta.resolve(name)))
      : undefined,
  );
  t.ok(graph.get("gateway/src/start.ts")?.includes("lib/common/src/index.ts"), "imports are found");
  t.same(
    cyclesOverFolders(graph),
    [],
    "move what both sides need down, or let the lower side declare an interface",
  );
});

test("control: a cycle through types or packages is found, and one inside a folder is not", async (t) => {
  const found = (texts: Record<string, string>) =>
    cyclesOverFolders(
      graphOf(new Map(Object.entries(texts)), (name) => (name === "a" ? "a/x.ts" : undefined)),
    );
  const x = 'import type {\n  Y,\n} from "../b/y.ts";';
  t.same(found({ "a/x.ts": x, "b/y.ts": 'export * from "../a/x.ts";' }), [["a/x.ts", "b/y.ts"]]);
  t.same(found({ "a/x.ts": x, "b/y.ts": 'import { x } from "a";' }), [["a/x.ts", "b/y.ts"]]);
  t.same(found({ "a/x.ts": x, "b/y.ts": 'import "./z.ts";', "b/z.ts": 'import "./y.ts";' }), []);
});
