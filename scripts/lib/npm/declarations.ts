/**
 * Adds type declarations to dist/. They have a directory of their own, dist/types/, because the compiler would prefer the
 * TypeScript that dist/ has for browsers to a declaration beside it.
 */
import { spawnSync } from "node:child_process";
import * as fs from "node:fs";
import path from "node:path";
import { asJavaScript, readSources, relative } from "../dist.js";
import { repoRoot } from "../repo.ts";
import { followImports } from "./imports.ts";

const timeoutMs = 900_000;

function write(file: string, text: string): void {
  fs.mkdirSync(path.dirname(file), { recursive: true });
  fs.writeFileSync(file, text);
}

/** The compiler gets copies of the sources with relative imports, so that the declarations name no workspace. */
function compile(root: string, work: string, outDir: string): void {
  const { files, published, translate } = readSources(root);
  for (const file of [...files, ...fs.globSync("scripts/**/*.d.ts", { cwd: root })]) {
    if (file.endsWith(".ts")) {
      write(path.join(work, file), translate(file, fs.readFileSync(path.join(root, file), "utf8")));
    }
  }
  const project = {
    extends: path.join(repoRoot, "tsconfig.json"),
    // `npm run typecheck` checks the sources. What can't be declared is still an error.
    compilerOptions: {
      noEmit: false,
      allowImportingTsExtensions: false,
      noCheck: true,
      declaration: true,
      emitDeclarationOnly: true,
      rootDir: ".",
      outDir,
    },
    include: [],
    files: [...new Set(published.values())],
  };
  write(path.join(work, "tsconfig.json"), JSON.stringify(project));
  const compiler = path.join(repoRoot, "node_modules/typescript/bin/tsc");
  const { status, stdout, stderr, error } = spawnSync(process.execPath, [compiler, "-p", work], {
    cwd: work,
    encoding: "utf8",
    timeout: timeoutMs,
  });
  if (status !== 0) {
    throw new Error(`the type declarations can't be written:\n${error?.message ?? stdout + stderr}`);
  }
}

/** `root` is the clone or a directory below it, so that the compiler finds the dependencies. */
export function addDeclarations(root: string): void {
  const dist = path.join(root, "dist");
  const work = path.join(dist, "sources");
  try {
    compile(root, work, path.join(dist, "types"));
  } finally {
    fs.rmSync(work, { recursive: true, force: true });
  }
  for (const [name, source] of readSources(root).published) {
    const file = `exports/${name}.d.ts`;
    write(path.join(dist, file), `export * from "${relative(file, `types/${asJavaScript(source)}`)}";\n`);
  }
  removeUnusedDeclarations(dist);
}

/** Those that no declaration in dist/exports/ leads to. */
function removeUnusedDeclarations(dist: string): void {
  const below = (directory: string): string[] =>
    fs.globSync(`${directory}/**/*.d.ts`, { cwd: dist }).map((file) => path.join(dist, file));
  const { files } = followImports(below("exports"), ".d.ts");
  for (const file of below("types").filter((each) => !files.has(each))) {
    fs.rmSync(file);
  }
}
