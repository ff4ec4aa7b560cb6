/**
 * Shortens a program's start. For each of its thousand imports Node reads package.json files and follows links, which
 * takes up to half of the time. Most answers are plain, or the same as before. This file imports nothing of ours.
 */
const { findPackageJSON, registerHooks } = process.getBuiltinModule("node:module");
const { realpathSync } = process.getBuiltinModule("node:fs");
const { pathToFileURL } = process.getBuiltinModule("node:url");

type Resolved = import("node:module").ResolveFnOutput;

const sourceFolders = new Map<string, URL>();

/** A workspace exports its folder src/, and its own name stands for index.ts. Undefined for another package. */
function inWorkspace(name: string, parentURL: string): string | undefined {
  if (!name.startsWith("@quorate/")) {
    return undefined;
  }
  const workspace = name.split("/", 2).join("/");
  const folder =
    sourceFolders.get(workspace) ??
    new URL("src/", pathToFileURL(realpathSync.native(findPackageJSON(workspace, parentURL) ?? "")));
  sourceFolders.set(workspace, folder);
  return new URL(name.slice(workspace.length + 1) || "index.ts", folder).href;
}

/** After the function that it returns has been called, Node resolves every name by itself again. */
export function beginQuickImports(): () => void {
  const known = new Map<string, Resolved>();
  const hooks = registerHooks({
    resolve(name, context, next) {
      const { parentURL = "", conditions } = context;
      if (!parentURL.startsWith("file:") || [...conditions].includes("require")) {
        return next(name, context);
      }
      // Zod loads its messages in fifty languages.
      if (name === "../locales/index.js" && parentURL.includes("/node_modules/zod/")) {
        return { url: new URL("../locales/en.js", parentURL).href, format: "module", shortCircuit: true };
      }
      // The importing file's links have been followed already.
      if (/^\.\.?\/.*\.[jt]s$/.test(name)) {
        const format = name.endsWith(".ts") ? "module-typescript" : undefined;
        return { url: new URL(name, parentURL).href, format, shortCircuit: true };
      }
      const url = inWorkspace(name, parentURL);
      if (url !== undefined) {
        return { url, format: "module-typescript", shortCircuit: true };
      }
      // Any other package may be installed twice.
      const key = name.startsWith("node:") ? name : `${new URL(".", parentURL)} ${name}`;
      const resolved = known.get(key) ?? { ...next(name, context), shortCircuit: true };
      known.set(key, resolved);
      return resolved;
    },
  });
  return () => hooks.deregister();
}

/** Runs `load`, which imports the program. Afterwards Node resolves every name by itself again. */
export async function quickly<T>(load: () => Promise<T>): Promise<T> {
  const end = beginQuickImports();
  try {
    return await load();
  } finally {
    end();
  }
}
