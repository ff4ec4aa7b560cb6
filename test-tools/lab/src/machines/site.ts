/** Machines with their own addresses, processes and disks, on which a test types commands. */
import "../../../../scripts/lib/small-nodes.ts";
import { type ChildProcess, spawn } from "node:child_process";
import { poll, type RunResult } from "@quorate/common";

export type Variables = Readonly<Record<string, string>>;

export interface Site {
  /** "host" is the test's own process. */
  address(machine: string): string;
  /** A line for the shell, in the user's home. It sees the machine's disk. */
  type(machine: string, line: string, input?: string): Promise<RunResult>;
  /** Starts the machine's service. Process numbers begin at 1 again. */
  boot(machine: string, line: string, variables?: Variables): Service;
  signal(machine: string, signal: "SIGTERM" | "SIGKILL"): Promise<void>;
  /** Nothing reaches the disk any more, where the site can do that. */
  cutDisk(machine: string): Promise<void>;
  /** Installs the next release under the running service. Returns its version. */
  install(machine: string): Promise<string>;
  /** Undoes that, where the site can. */
  uninstall?(machine: string): Promise<void>;
}

export class Service {
  readonly child: ChildProcess;
  /** Its exit code. */
  readonly ended: Promise<number | null>;
  output = "";

  constructor([program = "", ...args]: readonly string[], env: NodeJS.ProcessEnv) {
    this.child = spawn(program, args, { env, stdio: ["ignore", "pipe", "pipe"] });
    for (const stream of [this.child.stdout, this.child.stderr]) {
      stream?.setEncoding("utf8").on("data", (text: string) => {
        this.output += text;
      });
    }
    this.ended = new Promise((resolve) => this.child.once("close", resolve));
  }

  get runs(): boolean {
    return this.child.exitCode === null && this.child.signalCode === null;
  }

  says(pattern: RegExp): Promise<RegExpExecArray> {
    const look = () =>
      pattern.exec(this.output) ?? (this.runs ? null : Promise.reject(new Error(this.output.slice(-2_000))));
    return poll(look, { what: String(pattern), timeoutMs: 300_000, seen: () => this.output.slice(-2_000) });
  }
}

export const typing = { okCodes: [0, 1, 2, 3], timeoutMs: 600_000 } as const;
