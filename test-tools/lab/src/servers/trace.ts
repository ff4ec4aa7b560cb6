/** Records the steps that the nodes of a cluster take in the protocol (trace.c), for the check against its model. */
import { appendFileSync, chmodSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";

export type Trace = {
  readonly file: string;
  /** What the processes of this node need. `preloaded` is another library that they have. */
  readonly environmentOf: (node: string, preloaded?: string) => Record<string, string>;
  /** Adds an event that only the test knows. */
  readonly note: (
    node: string,
    kind: "begin" | "promise" | "spoil" | "damage",
    term?: number,
    lsn?: number,
  ) => void;
};

/** With this variable, every cluster of the lab records into the file that it names. */
export const wantedTrace = (): string | undefined => process.env["QUORATE_TRACE"];

/** Builds the library in `directory`, for the PostgreSQL in `bin`. An existing file is continued. */
export async function startTrace(file: string, directory: string, bin: string): Promise<Trace> {
  const library = path.join(directory, "trace.so");
  const headers = (await run(path.join(bin, "pg_config"), ["--includedir-server"])).stdout.trim();
  const source = path.join(import.meta.dirname, "trace.c");
  await run("cc", ["-O1", "-shared", "-fPIC", "-D_GNU_SOURCE", "-I", headers, "-o", library, source]);
  chmodSync(library, 0o755);
  appendFileSync(file, "");
  chmodSync(file, 0o666);
  return {
    file,
    environmentOf: (node, preloaded) => ({
      LD_PRELOAD: preloaded === undefined ? library : `${library} ${preloaded}`,
      LAB_TRACE: file,
      LAB_NODE: node,
    }),
    note: (node, kind, term = 0, lsn = 0) =>
      appendFileSync(file, `${Date.now()} ${node} ${kind} ${term} ${lsn}\n`),
  };
}
