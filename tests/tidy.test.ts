// needs: nothing
/** The rules of the repository, as tests: what a reviewer would otherwise have to remember. */

import { execFileSync } from "node:child_process";
import { existsSync, globSync, readFileSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";
import { isSlow, patternsIn } from "./lib/slow-patterns.ts";

const files = execFileSync("git", ["ls-files", "-z"], { cwd: repoRoot, encoding: "utf8" })
  .split("\0")
  .filter((file) => file !== "" && existsSync(path.join(repoRoot, file)));

function read(file: string): string {
  return readFileSync(path.join(repoRoot, file), "utf8");
}

function hostOf(address: string): string[] {
  const host = /^[a-z+]+:\/\/(?:[^/@]*@)?([^/:]+)/.exec(address.trim())?.[1];
  return host === undefined || /^(localhost|127\.|\[)/.test(host) ? [] : [host];
}

/** Where this machine gets its packages from: npm's and apt's configuration, proxies included. */
async function registryHosts(): Promise<string[]> {
  const npm: Record<string, unknown> = JSON.parse((await run("npm", ["config", "list", "--json"])).stdout);
  const fromNpm = Object.entries(npm)
    .filter(([key, value]) => /registry|proxy/.test(key) && typeof value === "string")
    .flatMap(([, value]) => hostOf(String(value)));
  const apt = async (program: string, args: string[]) =>
    existsSync(`/usr/bin/${program}`) ? (await run(program, args)).stdout.split("\n") : [];
  const sites = await apt("apt-get", ["indextargets", "--format", "$(SITE)"]);
  const settings = await apt("apt-config", ["dump", "--format", "%v%n"]);
  return [...new Set([...fromNpm, ...[...sites, ...settings].flatMap(hostOf)])];
}

test("no host of a package registry or mirror is written down anywhere", async (t) => {
  const hosts = await registryHosts();
  t.ok(hosts.length > 0, "the machine's configuration names some");
  for (const file of files) {
    const content = read(file);
    const found = hosts.filter((host) => content.includes(host));
    if (found.length > 0) {
      t.fail(`${file} contains ${found.join(", ")}`);
    }
  }
});

test("no path of the machine that it was written on", async (t) => {
  const found = files.filter((file) => read(file).includes(repoRoot));
  t.same(found, []);
});

test("nothing is left for later in the sources", async (t) => {
  const marker = new RegExp(
    `\\b(${["TO", "FIX"].map((start) => start + (start === "TO" ? "DO" : "ME")).join("|")})\\b`,
  );
  const checked = files.filter((file) => /\.(ts|js|json|c|h|sql|md|sh|grit)$|Makefile|Dockerfile/.test(file));
  t.same(
    checked.filter((file) => marker.test(read(file))),
    [],
  );
});

test("no test is switched off or runs alone", async (t) => {
  // A test may depend on its surroundings (skip: !isRoot && "reason"), but not be off everywhere.
  const off = /\b(t|test)\.(skip|todo|only)\(|\{\s*(skip|todo|only):\s*(true|["'`])/;
  t.same(
    files.filter((file) => file.endsWith(".test.ts") && off.test(read(file))),
    [],
  );
});

test("the scripts, tests and benchmarks that pages and messages name exist", async (t) => {
  const scripts = Object.keys(JSON.parse(read("package.json")).scripts);
  const texts = files.filter((file) => /\.(md|ts|js|yaml)$/.test(file) && file !== "CHANGELOG.md").map(read);
  const named = (pattern: RegExp) => [
    ...new Set(texts.flatMap((text) => [...text.matchAll(pattern)].map(([, name = ""]) => name))),
  ];
  t.same(
    named(/npm run ([a-z][a-z0-9:-]*[a-z0-9])/g).filter((name) => !scripts.includes(name)),
    [],
  );
  t.same(
    named(/(?:npm test --|npx node)(?: --[a-z]+)* ([a-z-]{2,}\/[\w./{},-]*[a-z])/g).filter(
      (name) => globSync(name, { cwd: repoRoot }).length === 0,
    ),
    [],
  );
  t.same(
    named(/npm run bench -- ([a-z][a-z-]+)/g).filter(
      (name) => !read("bench/main.ts").includes(`["${name}",`),
    ),
    [],
  );
});

test("each invariant of the protocol is named where it is kept", async (t) => {
  const numbers = [...read("ARCHITECTURE.md").matchAll(/^- \*\*(I\d+)\*\*/gm)].map(
    ([, number = ""]) => number,
  );
  t.ok(numbers.length >= 9, "the list is found");
  const cited = (pattern: RegExp): string[] => {
    const text = files
      .filter((file) => pattern.test(file))
      .map(read)
      .join("\n")
      .replaceAll(/"?I\d+"? to "?I\d+/g, ""); // a range names no guard
    return numbers.filter((number) => new RegExp(`\\b${number}\\b`).test(text));
  };
  t.same(cited(/^extension\/(core|src)\/.*\.c$/), numbers, "in the server");
  t.same(cited(/^lib\/consensus\/src\//), numbers, "in the core");
  t.same(cited(/^test-tools\/sim\/src\//), numbers, "in the simulator");
  t.same(cited(/^lib\/backup\//), [], "control: nobody else keeps them");
});

test("one dialect: a file begins by saying what it is for, and data is a type", async (t) => {
  const sources = files.filter((file) => file.endsWith(".ts"));
  const hasHeader = (source: string): boolean => /^(#!.*\n|\/\/ (needs|timeout): .*\n)*\/\*\*/.test(source);
  t.same(
    sources.filter((file) => !file.endsWith(".test.ts") && !hasHeader(read(file))),
    [],
  );
  t.notOk(hasHeader("export {};\n/** Too late. */"), "control");
  const withoutMethods = (source: string): string[] =>
    [...source.matchAll(/^(?:export )?interface (\w+)[\s\S]*?^}/gm)]
      .filter(([body]) => !/^ {2}(get )?\w+\??[(<]/m.test(body))
      .map(([, name = ""]) => name);
  t.same(
    sources.flatMap((file) => withoutMethods(read(file))),
    [],
  );
  t.same(withoutMethods("interface A {\n  a: 1;\n}\ninterface B {\n  b(): 1;\n}"), ["A"], "control");
});

test("no regular expression takes long, whatever strangers send", async (t) => {
  const reached = /^(gateway|sidecar|lib\/(wire|proto|common|config))\/src\/.*\.ts$/;
  // These read only what an operator has chosen: a policy's path, and the sources and packages of a build.
  const unreached = /^lib\/config\/src\/(programs\/|policy-module\.ts)/;
  const patterns = files
    .filter((file) => reached.test(file) && !unreached.test(file))
    .flatMap((file) => patternsIn(read(file)).map((pattern) => ({ file, ...pattern })));
  t.ok(patterns.length > 50, "they are found");
  t.same(
    patterns.filter(({ source, flags }) => isSlow(source, flags)).map(({ file, line }) => `${file}:${line}`),
    [],
  );
  const slow = [
    "(a+)+$",
    "^(a|a)*$",
    "^(a*)*$",
    "^(a?b?)+$",
    "^n=(.*),r=(.*)$",
    "n=(.*),r=(.*)",
    "^\\s*(x)?\\s*$",
    "\\s+$",
  ];
  const quick = ["a+", "^a+b+$", "^([a-z]+/)*$", "^r=([^,]+),s=([^,]+)$", "\\b\\w+:", "^a{1,5}a{1,5}$"];
  t.same(
    [...slow, ...quick].filter((source) => isSlow(source)),
    slow,
    "control",
  );
  const source = `const a: RegExp = /b/g, c = 1 / 2 / 3, d = new RegExp(\`^\${a.source}:\\\\s\`, "m");`;
  t.match(patternsIn(source), [{ source: "b", flags: "g" }, { source: "^x:\\s" }], "control: all are read");
});

/** The fields of the classes in a source, as they are declared. */
function fieldsOf(source: string): Map<string, string[]> {
  const classes = source.matchAll(/^(?:export )?(?:abstract )?class (\w+)[\s\S]*?^}/gm);
  const field = /^ {2}((?:static )?(?:readonly )?#?\w+[!?]?(?:: | = |;).*)$/gm;
  return new Map(
    [...classes].map(([body, name = ""]) => [name, [...body.matchAll(field)].map((each) => each[1] ?? "")]),
  );
}

test("a class of the gateway has few booleans, and no other class assigns its fields", async (t) => {
  const troubles = (source: string): string[] =>
    [...fieldsOf(source)].flatMap(([name, fields]) => [
      ...(fields.filter((each) => /: boolean;$| = (true|false);$/.test(each)).length > 3
        ? [`${name} has more than 3 booleans`]
        : []),
      ...fields
        .filter((each) => !/^(static )?(readonly |#)/.test(each))
        .map((each) => `${name}: anybody may assign ${each}`),
    ]);
  const sources = files.filter((file) => /^gateway\/src\/.*\.ts$/.test(file));
  t.same(
    sources.flatMap((file) => troubles(read(file))),
    [],
  );
  const flags = ["#a = false", "#b = true", "readonly c: boolean", "d = false"];
  const bad = `class Bad {\n${flags.map((each) => `  ${each};\n`).join("")}}\n`;
  t.same(troubles(bad), ["Bad has more than 3 booleans", "Bad: anybody may assign d = false;"], "control");
});

test("the papers are there", async (t) => {
  t.equal(/^## (.*)$/m.exec(read("CHANGELOG.md"))?.[1], JSON.parse(read("package.json")).version);
  t.match(read("LICENSE"), /Apache License\s+Version 2\.0/);
  t.match(read("extension/patches/LICENSE"), /PostgreSQL Licence/);
  t.equal(read("extension/core/LICENSE"), read("extension/patches/LICENSE"));
  for (const file of files.filter((each) => /^([a-z-]+\/){0,2}package\.json$/.test(each))) {
    t.equal(JSON.parse(read(file)).license, "Apache-2.0", file);
  }
});

test("each patch has its page", async (t) => {
  const patches = files.filter((file) => /^extension\/patches\/[\d.]+\/\d{4}-.*\.patch$/.test(file));
  for (const patch of patches) {
    const number = path.join(path.dirname(patch), path.basename(patch).slice(0, 4));
    const page = files.find((file) => file.startsWith(`${number}-`) && file.endsWith(".md"));
    const headings = /Files.*Problem.*Why a hook.*get rid of it/s;
    t.match(page === undefined ? "" : read(page), headings, `${number}-….md`);
  }
  for (const patch of patches) {
    t.notMatch(read(patch), /^new file mode/m, `${patch}: new files belong to extension/core/`);
  }
  const numbers = patches.map((patch) => path.basename(patch).slice(0, 4));
  t.same(numbers, [...new Set(numbers)], "no number is used twice");
});

test("only hooks.c installs the hooks of the sharding code, and only commit.c its callbacks", async (t) => {
  const folder = "extension/src/sharding/";
  const uses = (pattern: RegExp) =>
    files
      .filter((file) => file.startsWith(folder))
      .flatMap((file) =>
        [...read(file).matchAll(pattern)].map(([, name]) => `${file.slice(folder.length)}: ${name}`),
      );
  const hooks = uses(/^\s*(\w+_hook(?:_str)?) = /gm);
  const own = hooks.filter((use) => use.startsWith("hooks.c:"));
  t.ok(own.includes("hooks.c: ExecutorStart_hook"), "the pattern finds an installation");
  t.same(own, [...new Set(own)], "each hook is installed once");
  t.same(
    hooks.filter((use) => !own.includes(use)),
    ["transaction/scans.c: amgettuple_hook", "transaction/scans.c: amgetbitmap_hook"],
    "one other file switches hooks on, only while it awaits a part",
  );
  t.same(
    uses(/\b(?:with_override|override_variable)\((\w+_hook(?:_str)?),/g),
    ["locality/conditions.c: needs_fmgr_hook"],
    "one other file switches a hook off for a moment, to inline a function",
  );
  t.same(uses(/\b(Register(?:Sub)?XactCallback)\(/g), [
    "commit.c: RegisterXactCallback",
    "commit.c: RegisterSubXactCallback",
  ]);
  const queues = uses(/^SHORTENED_BY_ROLLBACK\((\w+)/gm).map((use) => use.split(":")[0]);
  const listed = [...read(`${folder}commit.c`).matchAll(/^\t \*\t(\S+\.c)\t/gm)].map(([, file]) => file);
  t.same(listed, [...new Set(queues)], "commit.c names each file with a queue that a rollback shortens");
});
