/** The cached bundle: it runs the same program as the sources, and never an older one. */
import { spawnSync } from "node:child_process";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";
import t, { type Test } from "tap";

const source = (name: string): string => fileURLToPath(new URL(`../src/${name}`, import.meta.url));

function makePlace(test: Test) {
  const dir = fs.realpathSync(fs.mkdtempSync(path.join(tmpdir(), "bundle-")));
  test.teardown(() => fs.rmSync(dir, { recursive: true }));
  const node = (args: readonly string[], env: NodeJS.ProcessEnv = {}) =>
    spawnSync(process.execPath, args, {
      encoding: "utf8",
      env: { PATH: process.env["PATH"], HOME: dir, NODE_COMPILE_CACHE: path.join(dir, "cache"), ...env },
    });
  const cached = (pattern: string): string[] => fs.globSync(path.join(dir, "cache/*", pattern)).sort();
  return { dir, node, cached };
}

t.test("a bundle is reused until one of its files changes", async (test) => {
  const { dir, node, cached } = makePlace(test);
  const write = (name: string, text: string): void => fs.writeFileSync(path.join(dir, name), text);
  const manifest = (file: string): string => JSON.stringify({ type: "module", imports: { "#word": file } });
  write("package.json", manifest("./word.ts"));
  write(
    "entry.ts",
    'export const say = async () => [(await import("#word")).word, import.meta.filename].join(" ");',
  );
  write("word.ts", 'export const word: string = "one";');
  write("other.ts", 'export const word: string = "other";');
  write(
    "main.js",
    `import { loadBundle } from "${pathToFileURL(source("bundle/load.ts"))}";
    console.log(await loadBundle(new URL("entry.ts", import.meta.url), "test")?.say());`,
  );
  const said = (env?: NodeJS.ProcessEnv): string => node([path.join(dir, "main.js")], env).stdout.trim();
  const inodes = (): number[] => cached("bundle-*").map((file) => fs.statSync(file).ino);

  fs.utimesSync(path.join(dir, "word.ts"), 1_000, 1_000);
  test.equal(said(), `one ${dir}/entry.ts`, "a module knows the place of its source");
  const first = inodes();
  test.equal(first.length, 2, "the bundle and its compiled code");
  test.match(said(), /^one /);
  test.same(inodes(), first, "the second run builds nothing");

  write("word.ts", 'export const word: string = "two";');
  fs.utimesSync(path.join(dir, "word.ts"), 1_000, 1_000);
  test.match(said(), /^two /, "a change that keeps the size and the modification time");
  write("package.json", manifest("./other.ts"));
  test.match(said(), /^other /, "an import that leads to another file");

  write("other.ts", "export const word = ;");
  test.equal(said(), "undefined", "no bundle if the build fails");
  write("other.ts", 'export const word = "fixed";');
  test.match(said(), /^fixed /);

  for (const file of cached("bundle-*")) {
    fs.writeFileSync(file, "damaged\n");
  }
  test.match(said(), /^fixed /, "a damaged cache is replaced");
  test.equal(said({ NODE_COMPILE_CACHE: undefined }), "undefined", "no bundle without a cache");
});

t.test("the command line can be bundled, and then prints what its sources print", async (test) => {
  const { dir, node, cached } = makePlace(test);
  for (const line of ["policy explain two-zones --nodes 5", `status --dir ${dir}/none`]) {
    const [bundled, plain] = [{}, { QUORATE_DEBUG: "1" }].map((env) => {
      const { status, stdout, stderr } = node([source("main.ts"), ...line.split(" ")], env);
      return { status, stdout, stderr };
    });
    test.same(bundled, plain, line);
  }
  test.equal(cached("bundle-*.policy.code").length, 1, "the bundle has run");
});
