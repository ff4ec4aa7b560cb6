/** The verbs for what gateways do besides SQL: REST and traces. */
import { type Command, InvalidArgumentError, Option } from "commander";
import { group, jsonOption, localVerb, positiveInteger, withAddress } from "./parts.ts";
import { runs } from "./run.ts";

const several = (text: string, before: string[] = []): string[] => [...before, text];

function pairs(text: string, before?: string[]): string[] {
  if (text.indexOf("=") < 1) {
    throw new InvalidArgumentError("Write name=value.");
  }
  return several(text, before);
}

export function addRest(program: Command): void {
  const rest = group(
    program,
    "rest",
    "serve a database over HTTP, as PostgREST does",
    "quorate rest on --role member",
  );
  const verb = (name: string, summary: string, example = ""): Command =>
    withAddress(localVerb(rest, name, summary, `quorate rest ${name}${example}`)).option(
      "--config <file>",
      "the configuration of a gateway that you run yourself",
    );
  verb("on", "switch REST on, or change its settings", " --role member --set anonRole=anon")
    .option("--role <name>", "a role that tokens may name; made if it is missing (repeatable)", several)
    .option("--set <name=value>", "a setting, such as port=3000 or schemas=api,v2 (repeatable)", pairs)
    .option("--unset <name>", "give a setting its default (repeatable)", several)
    .option("--jwt-secret-file <file>", "a secret, a JWK, a JWK set or its URL (default: make a secret)")
    .option("--password-file <file>", "of the authenticator (default: make one)")
    .addOption(
      new Option(
        "--roles-only",
        "configure no gateway: only make the roles, and set that password",
      ).conflicts(["config", "unset", "jwtSecretFile"]),
    )
    .addOption(jsonOption())
    .action((options) => runs(options.rolesOnly === true ? "rest on --roles-only" : "rest on")(options));
  verb("off", "switch REST off, and forget its settings").addOption(jsonOption()).action(runs("rest off"));
  verb("show", "print the addresses and settings of REST").addOption(jsonOption()).action(runs("rest show"));
  verb("token", "print a JWT for a role", " member --claim sub=ada")
    .argument("<role>", "the role")
    .option("--claim <name=value>", "a further claim (repeatable)", pairs)
    .option("--minutes <count>", "how long it is valid (default: 60)", positiveInteger)
    .addOption(jsonOption())
    .action(runs("rest token", "role"));
}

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
