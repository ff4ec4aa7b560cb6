/** What the main files of benchmarks share: options that are checked, and cleaning up after an error or a signal. */
import { messageOf } from "@quorate/common";
import type { Teardown } from "@quorate/lab/told.ts";
import { InvalidArgumentError } from "commander";

export function count(text: string): number {
  if (!/^[1-9]\d{0,8}$/.test(text)) {
    throw new InvalidArgumentError("Write a whole number of at least 1.");
  }
  return Number(text);
}

export const counts = (text: string): number[] => text.split(",").map(count);

export function cores(text: string): number {
  if (!/^\d*\.?\d+$/.test(text) || Number(text) === 0) {
    throw new InvalidArgumentError("Write a number of cores above 0, such as 0.25.");
  }
  return Number(text);
}

export function someOf<Name extends string>(names: readonly Name[]): (text: string) => Name[] {
  return (text) =>
    text.split(",").map((wanted) => {
      const name = names.find((each) => each === wanted);
      if (name === undefined) {
        throw new InvalidArgumentError(`Choose from ${names.join(", ")}.`);
      }
      return name;
    });
}

/** Runs the benchmark, stops what it has started in reverse order, and ends the process. */
export async function runBenchmark(name: string, work: (test: Teardown) => Promise<void>): Promise<never> {
  const ends: (() => Promise<void> | void)[] = [];
  const fail = (error: unknown): void => {
    console.error(`bench ${name}: ${messageOf(error)}`);
    process.exitCode = 1;
  };
  const interrupted = new Promise<never>((_, reject) => {
    for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
      process.on(signal, () => reject(new Error(`stopped by ${signal}`)));
    }
  });
  await Promise.race([work({ teardown: (end) => ends.push(end) }), interrupted]).catch(fail);
  for (let end = ends.pop(); end !== undefined; end = ends.pop()) {
    await Promise.resolve().then(end).catch(fail);
  }
  return process.exit();
}
