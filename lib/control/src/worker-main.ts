/** `quorate worker REQUEST`: performs one operation for another program. worker-process.ts has the protocol. */
import { quickly } from "@quorate/common/quick-imports.ts";
import type { Event } from "./report.ts";
import type { Outcome, Request } from "./worker.ts";

const { perform } = await quickly(async () => {
  // To compile a schema pays only for a program that uses it often.
  (await import("zod")).config({ jitless: true });
  return import("./operations/index.ts");
});
const { codeOf, messageOf, QuorateError } = await import("@quorate/common");

// If the caller is gone, a change that is finished is better than half of one.
let isHeard = true;
process.stdout.on("error", () => {
  isHeard = false;
});

/** An error's details may have positions in the log. */
const withBigInts = (_: string, value: unknown): unknown =>
  typeof value === "bigint" ? String(value) : value;

const send = (message: Event | Outcome): Promise<void> =>
  new Promise((resolve) =>
    process.stdout.write(`${JSON.stringify({ quorate: message }, withBigInts)}\n`, () => resolve()),
  );

function tell(event: Event): Promise<void> {
  // A stream has no end of its own.
  if (!isHeard && ["log", "status", "shards"].includes(event.kind)) {
    process.exit(0);
  }
  // The result has it, too.
  return send("secret" in event ? { kind: event.kind, text: event.text } : event);
}

async function work(): Promise<Outcome> {
  try {
    const { name, target, input, job }: Request = JSON.parse(process.argv[2] ?? "");
    const caller = job && ({ kind: "program", ...job } as const);
    return { kind: "result", result: await perform(name, target, input, { event: tell }, caller) };
  } catch (error) {
    const details = error instanceof QuorateError ? error.details : undefined;
    return { kind: "error", message: messageOf(error), code: codeOf(error), details };
  }
}

const outcome = await work();
await send(outcome);
process.exit(outcome.kind === "result" ? 0 : 1);
