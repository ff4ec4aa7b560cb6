/** Follows the imports of the modules in dist/, where all of ours are named by relative paths. */
import { existsSync, readFileSync } from "node:fs";
import { isBuiltin } from "node:module";
import path from "node:path";

export type Reached = {
  /** Absolute paths. */
  readonly files: ReadonlySet<string>;
  /** The names of other npm packages. */
  readonly packages: ReadonlySet<string>;
};

const importPattern =
  /^(?:(?:import|export)\b[^";]*\sfrom|import)\s+"([^"]+)"|\b(?:import|createRequire\(import\.meta\.url\))\(\s*"([^"]+)"/gm;

/** `extension` is ".js", or ".d.ts" to follow type declarations. */
export function followImports(entries: readonly string[], extension: ".js" | ".d.ts"): Reached {
  const files = new Set(entries);
  const packages = new Set<string>();
  for (const file of files) {
    for (const [, fixed, dynamic] of readFileSync(file, "utf8").matchAll(importPattern)) {
      const name = fixed ?? dynamic ?? "";
      const target = path.resolve(file, "..", name.replace(/\.js$/, extension));
      if (!name.startsWith(".")) {
        packages.add(name.split("/", name.startsWith("@") ? 2 : 1).join("/"));
      } else if (existsSync(target)) {
        files.add(target);
      } else {
        throw new Error(`${file} imports ${name}, which the package lacks`);
      }
    }
  }
  return { files, packages: new Set([...packages].filter((name) => !isBuiltin(name))) };
}
