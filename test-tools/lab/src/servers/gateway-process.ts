/** Gateways as processes of their own that follow each other, with the configuration file that they share. */
import { type ChildProcess, spawn } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";

const main = fileURLToPath(import.meta.resolve("@quorate/gateway/main.ts"));

export type GatewayProcess = {
  readonly pid: number;
  readonly port: number;
  readonly child: ChildProcess;
  /** Its exit code; null if a signal has ended it. */
  readonly ended: Promise<number | null>;
  /** What it has logged. */
  readonly lines: readonly string[];
};

export class GatewayProcesses {
  readonly directory = mkdtempSync(path.join(tmpdir(), "gateway-restart-"));
  readonly #children: ChildProcess[] = [];
  /** As many as the next ones may have. */
  descriptors: number | undefined;

  configure(config: Record<string, unknown>): void {
    writeFileSync(path.join(this.directory, "gateway.json"), JSON.stringify(config));
  }

  /** Resolves when it serves; rejects with its last words. */
  start(...options: string[]): Promise<GatewayProcess> {
    const file = path.join(this.directory, "gateway.json");
    const command = [process.execPath, main, "--config", file, ...options];
    if (this.descriptors !== undefined) {
      command.unshift("prlimit", `--nofile=${this.descriptors}:${this.descriptors}`);
    }
    const child = spawn(command[0] as string, command.slice(1), { stdio: ["ignore", "pipe", "pipe"] });
    this.#children.push(child);
    const ended = new Promise<number | null>((resolve) => child.once("exit", resolve));
    const lines: string[] = [];
    return new Promise((resolve, reject) => {
      const hear = (line: string): void => {
        lines.push(line);
        const { msg, port } = line.startsWith("{") ? JSON.parse(line) : {};
        if (msg === "listening") {
          resolve({ pid: child.pid as number, port, child, ended, lines });
        }
      };
      for (const stream of [child.stdout, child.stderr]) {
        createInterface(stream).on("line", hear);
      }
      void ended.then(() => reject(new Error(`the gateway has ended: ${lines.slice(-3).join("\n")}`)));
    });
  }

  async end(): Promise<void> {
    for (const child of this.#children) {
      child.kill("SIGKILL");
    }
    rmSync(this.directory, { recursive: true, force: true });
  }
}
