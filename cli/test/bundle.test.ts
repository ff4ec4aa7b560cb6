// needs: time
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

t.test("a bundle that another user could have written is not run", async (test) => {
  const { dir, node, cached } = makePlace(test);
  const at = (name: string): string => path.join(dir, name);
  fs.writeFileSync(at("entry.mjs"), 'export const word = "source";');
  fs.writeFileSync(
    at("main.mjs"),
    `import { loadBundle } from "${pathToFileURL(source("bundle/load.ts"))}";
    console.log(loadBundle(new URL("entry.mjs", import.meta.url), "test")?.word);`,
  );
  const said = (): string => node([at("main.mjs")]).stdout.trim();
  test.equal(said(), "source");
  const [bundle = "", code = ""] = cached("bundle-*");
  const edited = fs.readFileSync(bundle, "utf8").replace('"source"', '"edited"');
  const putEdited = (file: string): void => {
    fs.rmSync(code, { force: true });
    fs.writeFileSync(file, edited, { mode: 0o600 });
  };

  putEdited(bundle);
  test.equal(said(), "edited", "the user's own file is trusted");
  fs.chmodSync(path.dirname(bundle), 0o777);
  test.equal(said(), "undefined", "no bundle in a directory that everybody can write");
  fs.chmodSync(path.dirname(bundle), 0o775);

  putEdited(at("elsewhere"));
  fs.rmSync(bundle);
  fs.symlinkSync(at("elsewhere"), bundle);
  test.equal(said(), "source", "a link is replaced");

  if (process.getuid?.() === 0) {
    putEdited(bundle);
    fs.chownSync(bundle, 65_534, 65_534);
    test.equal(said(), "source", "another user's file is replaced");
    fs.chownSync(path.dirname(bundle), 65_534, 65_534);
    test.equal(said(), "undefined", "no bundle in another user's directory");
  }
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
