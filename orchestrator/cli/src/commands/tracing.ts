/** The verbs of traces. */
import type { Command } from "commander";
import { group, jsonOption, localVerb, positiveInteger, withAddress } from "./parts.ts";
import { runs } from "./run.ts";

export function addTracing(program: Command): void {
  const example = " http://127.0.0.1:4318";
  const tracing = group(
    program,
    "tracing",
    "send traces of requests to OpenTelemetry",
    `quorate tracing on${example}`,
  );
  const verb = (name: string, summary: string, more = ""): Command =>
    withAddress(localVerb(tracing, name, summary, `quorate tracing ${name}${more}`)).addOption(jsonOption());
  verb("on", "switch traces on, or replace their settings", example)
    .argument("<endpoint>", "a collector that takes OTLP over HTTP")
    .option("--ratio <share>", "of requests without a traceparent, from 0 to 1 (default: 0.001)", Number)
    .option("--per-second <count>", "the most traces of each worker (default: 100)", positiveInteger)
    .action(runs("tracing on", "endpoint"));
  verb("off", "switch traces off").action(runs("tracing off"));
  verb("show", "print the settings of traces").action(runs("tracing show"));
}
