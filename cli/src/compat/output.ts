/**
 * Earlier releases' functions printed by themselves, for the listener that `speakTo` had set. They still do for a
 * program that imports one of their modules.
 */
import {
  type Event,
  type Reporter,
  reportByDefault,
  reportingTo,
  say,
} from "../../../lib/control/src/report.ts";
import { printJson, Terminal } from "../format/terminal.ts";

export type JsonOption = { readonly json?: boolean };

let isJson = false;
let lines: string[] = [];

/** Lines follow `speakTo`. Notes and streams follow the function's own option. */
function printer(json: boolean): Reporter {
  const terminal = new Terminal(json);
  return {
    hasScreen: terminal.hasScreen,
    flush: () => terminal.flush(),
    event(event: Event) {
      if (event.kind === "progress") {
        lines.push(event.text.trim());
      }
      return (event.kind === "progress" || event.kind === "ready" ? new Terminal(isJson) : terminal).event(
        event,
      );
    },
  };
}

reportByDefault(printer(false));

export function speakTo(listener: "people" | "programs"): void {
  isJson = listener === "programs";
  lines = [];
}

export { say };

export function answer(result: object | undefined): void {
  if (isJson) {
    printJson(result);
  }
}

export const answerDone = (): void => answer({ done: true, steps: lines });

/** Of a function whose result was printed after `speakTo("programs")`. */
export function answering<Given extends unknown[]>(
  body: (...given: Given) => Promise<object | undefined>,
): (...given: Given) => Promise<void> {
  return async (...given) => {
    const json = given.some((each) => typeof each === "object" && (each as JsonOption | null)?.json === true);
    answer(await reportingTo(printer(json), () => body(...given)));
  };
}

/** Of a function with the option `json`. */
export async function printing<Result extends object | undefined>(
  { json }: JsonOption,
  body: () => Promise<Result>,
  format?: (result: Result) => void,
): Promise<void> {
  const result = await reportingTo(printer(json === true), body);
  if (json === true) {
    printJson(result);
  } else {
    format?.(result);
  }
}
