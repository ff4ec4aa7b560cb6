/** Runs the command that the process's arguments name. Only this file ends the process. */
import "./configure-zod.ts";
import { codeOf, messageOf, QuorateError } from "@quorate/common";
import { flushed, whenOutputCloses } from "./format/terminal.ts";

function report(error: unknown): void {
  if (error instanceof QuorateError) {
    console.error(`quorate: ${messageOf(error)}`);
    return;
  }
  const code = codeOf(error);
  console.error(`quorate: ${messageOf(error)}${code === undefined ? "" : ` (${code})`}`);
  if (process.env["QUORATE_DEBUG"] !== undefined && error instanceof Error) {
    console.error(error.stack);
  }
}

export async function runProgram(): Promise<void> {
  whenOutputCloses(() => process.exit());
  const buildProgram =
    process.argv[2] === "status"
      ? (await import("./root.ts")).buildStatusProgram
      : (await import("./program.ts")).buildProgram;
  try {
    await buildProgram((code) => {
      process.exitCode = code;
    }).parseAsync();
  } catch (error) {
    report(error);
    process.exitCode = 1;
  }
  await Promise.all([flushed(process.stdout), flushed(process.stderr)]);
  process.exit();
}
