/** Writes a conversation down for a person. */
import { codeOf, type Exchange } from "./dialogue.ts";
import { claimOf, type Transcript } from "./replay.ts";
import type { Fault, Script } from "./script.ts";

const words: Record<string, string> = {
  1: "parsed",
  2: "bound",
  3: "closed",
  s: "suspended",
  G: "copy in",
  I: "empty",
};

function shortly(line: string): string[] {
  const [type = "", rest] = [line[0], line.slice(2)];
  if (type === "E") {
    return [`ERROR ${codeOf(line)}${claimOf(line) === "something" ? " (was committed)" : ""}`];
  }
  if (type === "C" || type === "Z") {
    return [type === "C" ? rest.slice(0, -1) : `ready ${rest}`];
  }
  if (type === "D") {
    return [`(${rest.replaceAll(/[^ -~]+/g, " ").trim()})`];
  }
  return type === "N" ? [`notice ${codeOf(line)}`] : [words[type] ?? []].flat();
}

function faultText(fault: Fault): string {
  if (fault.kind !== "cut") {
    return fault.kind;
  }
  const { loses, fraction, afterPackets, times } = fault;
  return `cut at ${Math.floor(fraction * 100)} % of ${loses} packet ${afterPackets + 1}${times > 1 ? ", twice" : ""}`;
}

/** It ends with the batch of the exchange `at`, which is marked. */
export function tell(script: Script, { events, ending }: Transcript, at?: Exchange): string {
  const sends = script.steps.filter((step) => step.kind === "send");
  const lines = [`startup ${JSON.stringify(script.startup)}`];
  let batch = -1;
  for (const event of events) {
    if (typeof event === "string") {
      lines.push(`-- through another gateway: ${event}`);
      continue;
    }
    if (event.batch > (at?.batch ?? Infinity)) {
      return lines.join("\n");
    }
    if (event.batch !== batch) {
      batch = event.batch;
      const fault = sends[batch]?.fault;
      lines.push(`-- sent at once${fault === undefined ? "" : `; ${faultText(fault)}`}`);
    }
    const answers = [...event.answers.flatMap(shortly), ...(event.state === "answered" ? [] : [event.state])];
    lines.push(
      `${event === at ? "!!" : "  "} ${event.message.text}${answers.length > 0 ? `  -> ${answers.join(", ")}` : ""}`,
    );
  }
  return [...lines, ...(ending === undefined ? [] : [`-- the session ends: ${ending}`])].join("\n");
}
