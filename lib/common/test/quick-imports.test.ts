import { mkdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { pathToFileURL } from "node:url";
import t from "tap";
import { quickly } from "../src/quick-imports.ts";

t.test("imports find the modules that Node finds", async (test) => {
  const dir = test.testdir();
  const files = {
    "package.json": '{ "type": "module" }',
    "main.ts": 'export * from "./a/a.ts"; export * from "./b/b.js"; export { one } from "./one.ts";',
    "one.ts": "export const one: object = {};",
    "a/a.ts": 'export { default as a } from "twice"; export { one as again } from "../one.ts";',
    "a/node_modules/twice/package.json": "{}",
    "a/node_modules/twice/index.js": 'module.exports = require("./name.js");',
    "a/node_modules/twice/name.js": 'module.exports = "a";',
    "b/b.js": 'export { default as b } from "twice";',
    "b/node_modules/twice/package.json": "{}",
    "b/node_modules/twice/index.js": 'module.exports = "b";',
  };
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(path.dirname(path.join(dir, name)), { recursive: true });
    writeFileSync(path.join(dir, name), text);
  }
  const load = (name: string) => import(pathToFileURL(path.join(dir, name)).href);
  const { a, b, one, again } = await quickly(() => load("main.ts"));
  test.same([a, b], ["a", "b"], "a package that is installed twice");
  test.equal(one, again);
  test.equal(one, (await load("one.ts")).one, "a later import gets the same module");
  await test.rejects(quickly(() => load("missing.ts")));
});

t.test("a workspace's names are resolved by its exports", async (test) => {
  for (const name of ["@quorate/common", "@quorate/common/quick-imports.ts"]) {
    test.equal(await quickly(async () => import.meta.resolve(name)), import.meta.resolve(name));
  }
  const name = "@quorate/common/missing.ts";
  await test.rejects(quickly(() => import(name)));
});
