/**
 * Shortens a program's start. For each of its thousand imports Node reads package.json files and follows links, which
 * takes a fifth of the time. Most answers are plain, or the same as before. This file imports nothing of ours.
 */
const { registerHooks } = process.getBuiltinModule("node:module");

type Resolved = import("node:module").ResolveFnOutput;

/** Runs `load`, which imports the program. Afterwards Node resolves every name by itself again. */
export async function quickly<T>(load: () => Promise<T>): Promise<T> {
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
      // A workspace has one place. Any other package may be installed twice.
      const key = /^(@quorate\/|node:)/.test(name) ? name : `${new URL(".", parentURL)} ${name}`;
      const resolved = known.get(key) ?? { ...next(name, context), shortCircuit: true };
      known.set(key, resolved);
      return resolved;
    },
  });
  try {
    return await load();
  } finally {
    hooks.deregister();
  }
}
