/** The CLI. Only this file ends the process. */
import { quickly } from "@quorate/common/quick-imports.ts";

const buildProgram = await quickly(async () => {
  // To compile a schema pays only for a program that uses it often.
  (await import("zod")).config({ jitless: true });
  return process.argv[2] === "status"
    ? (await import("./root.ts")).buildStatusProgram
    : (await import("./program.ts")).buildProgram;
});
const { codeOf, messageOf, QuorateError } = await import("@quorate/common");
const { written } = await import("./format/terminal.ts");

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

process.stdout.on("error", (error: NodeJS.ErrnoException) => {
  if (error.code === "EPIPE") {
    process.exit(0); // quorate status | head
  }
  throw error;
});

const program = buildProgram((code) => {
  process.exitCode = code;
});

async function end(code?: number): Promise<void> {
  await Promise.all([written(process.stdout), written(process.stderr)]);
  if (code !== undefined) {
    process.exitCode = code;
  }
  process.exit();
}

// A command loads most of its code when it runs.
quickly(() => program.parseAsync()).then(
  () => end(),
  (error: unknown) => {
    report(error);
    return end(1);
  },
);
