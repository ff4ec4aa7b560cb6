/** Explores all states of a model with Spin, and says what it found. */
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";

/** The names of macros, with their parameters, and their texts. */
export type Macros = Readonly<Record<string, string | number>>;

export type Checks<Configuration extends string = string> = {
  /** A file of this directory. */
  readonly model: string;
  readonly configurations: Readonly<Record<Configuration, Macros>>;
  /** For each seeded bug, a configuration in which it shows, and the invariant that it breaks there. */
  readonly bugs: Readonly<Record<string, readonly [Configuration, string]>>;
};

export type Exploration = {
  readonly model: string;
  readonly macros: Macros;
  /** The seeded bug that is switched on. */
  readonly bug?: string;
};

export type Outcome = {
  readonly states: number;
  /** The name of the invariant that doesn't hold, "progress" if the model's claim of liveness fails, or null. */
  readonly violated: string | null;
};

export const timeoutMs = 60 * 60_000;

const textOf = (model: string): Promise<string> => readFile(path.join(import.meta.dirname, model), "utf8");

/** The model, and those that it includes. */
async function modelsIn(model: string): Promise<string[]> {
  const included = (await textOf(model)).matchAll(/^#include "(.+\.pml)"/gm);
  return [model, ...[...included].map(([, name = ""]) => name)];
}

/** Promela's names have underscores where those of the simulator's bugs have hyphens. */
export async function seededBugsOf(model: string): Promise<string[]> {
  const text = (await Promise.all((await modelsIn(model)).map(textOf))).join("");
  const names = [...text.matchAll(/SEEDED\((\w{2,})\)/g)].map(([, name = ""]) => name.replaceAll("_", "-"));
  return [...new Set(names)];
}

async function headerOf({ model, macros, bug }: Exploration): Promise<string> {
  const bugs = await seededBugsOf(model);
  if (bug !== undefined && !bugs.includes(bug)) {
    throw new Error(`${model} has no seeded bug ${bug}`);
  }
  return [
    "#define SEEDED(name) SEEDED_##name",
    ...bugs.map((name) => `#define SEEDED_${name.replaceAll("-", "_")} ${name === bug}`),
    ...Object.entries(macros).map(([name, text]) => `#define ${name} ${text}`),
    "",
  ].join("\n");
}

/** Throws if the search has ended for another reason than a violation or the last state, such as a lack of memory. */
export function readOutcome(output: string): Outcome {
  const states = Number(/^ *([\d.e+]+) states, stored/m.exec(output)?.[1]);
  const violated = /^pan:\d+: assertion violated (\w+)/m.exec(output)?.[1];
  const hasCycle = /^pan:\d+: acceptance cycle/m.test(output);
  if (violated !== undefined || hasCycle) {
    return { states, violated: violated ?? "progress" };
  }
  if (!/errors: 0$/m.test(output) || /not completed|too small|out of memory/i.test(output) || !(states > 0)) {
    throw new Error(`Spin has not explored every state:\n${output}`);
  }
  return { states, violated: null };
}

/**
 * A model that includes another one chooses among its actions within a d_step. There Spin 6.5 blocks at the guard of an
 * inline, where it should try the next option. It has no such fault with the same text in a macro.
 */
const withActionsAsMacros = (text: string): string =>
  text.replaceAll(
    /^inline ([A-Z]\w*\(\w*\)) \{(\n.*?)\n\}/gms,
    (_, name: string, body: string) => `#define ${name} ${body.replaceAll("\n", " \\\n")}`,
  );

/** Compiles the model with these options of the compiler, and calls `use` with the directory of the program `pan`. */
export async function withVerifier<T>(
  exploration: Exploration,
  options: readonly string[],
  use: (cwd: string) => Promise<T>,
): Promise<T> {
  const cwd = await mkdtemp(path.join(tmpdir(), "quorate-model-"));
  try {
    for (const model of await modelsIn(exploration.model)) {
      const text = await textOf(model);
      await writeFile(path.join(cwd, model), model === exploration.model ? text : withActionsAsMacros(text));
    }
    await writeFile(path.join(cwd, "bounds.h"), await headerOf(exploration));
    await run("spin", ["-a", exploration.model], { cwd, timeoutMs });
    await run("cc", ["-w", ...options, "-DNOREDUCE", "-DMEMLIM=12000", "-o", "pan", "pan.c"], {
      cwd,
      timeoutMs,
    });
    return await use(cwd);
  } finally {
    await rm(cwd, { recursive: true, force: true });
  }
}

/** The search stores whole states, not their hashes, and skips none by partial order reduction. */
export function explore(exploration: Exploration): Promise<Outcome> {
  const isLiveness = "LIVENESS" in exploration.macros;
  // A bug is usually found sooner than the optimizer would have finished.
  const options = [exploration.bug === undefined ? "-O1" : "-O0", isLiveness ? "-DNOFAIR" : "-DSAFETY"];
  // A model stops when it reaches its bounds, so -E accepts every end state.
  const search = ["-E", "-n", "-w22", "-m100000", ...(isLiveness ? ["-a"] : [])];
  return withVerifier(exploration, options, async (cwd) =>
    readOutcome((await run(path.join(cwd, "pan"), search, { cwd, timeoutMs })).stdout),
  );
}
