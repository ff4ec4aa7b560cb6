/** The commands for what gateways do besides SQL: REST and traces. */
import { type Command, InvalidArgumentError, Option } from "commander";
import { commandGroup, jsonOption, localCommand, positiveInteger, withAddressOptions } from "./options.ts";
import { actionFor } from "./run.ts";

const collect = (text: string, before: string[] = []): string[] => [...before, text];

function pairs(text: string, before?: string[]): string[] {
  if (text.indexOf("=") < 1) {
    throw new InvalidArgumentError("Write name=value.");
  }
  return collect(text, before);
}

export function addRest(program: Command): void {
  const rest = commandGroup(
    program,
    "rest",
    "serve a database over HTTP, as PostgREST does",
    "quorate rest on --role member",
  );
  const subcommand = (name: string, summary: string, example = ""): Command =>
    withAddressOptions(localCommand(rest, name, summary, `quorate rest ${name}${example}`)).option(
      "--config <file>",
      "the configuration file of a gateway that you run yourself",
    );
  subcommand("on", "enable the REST API, or change its settings", " --role member --set anonRole=anon")
    .option(
      "--role <name>",
      "a role that tokens may use, which is created if it doesn't exist (repeatable)",
      collect,
    )
    .option("--set <name=value>", "a setting, such as port=3000 or schemas=api,v2 (repeatable)", pairs)
    .option("--unset <name>", "reset a setting to its default (repeatable)", collect)
    .option(
      "--jwt-secret-file <file>",
      "a file with a JWT secret, a JWK, a JWK set or the URL of one (default: generate a secret)",
    )
    .option(
      "--password-file <file>",
      "a file with the password of the authenticator role (default: generate one)",
    )
    .addOption(
      new Option(
        "--roles-only",
        "only create the roles and set the authenticator's password, without configuring a gateway",
      ).conflicts(["config", "unset", "jwtSecretFile"]),
    )
    .addOption(jsonOption())
    .action((options) => actionFor(options.rolesOnly === true ? "rest on --roles-only" : "rest on")(options));
  subcommand("off", "disable the REST API, and delete its settings")
    .addOption(jsonOption())
    .action(actionFor("rest off"));
  subcommand("show", "print the addresses and settings of the REST API")
    .addOption(jsonOption())
    .action(actionFor("rest show"));
  subcommand("token", "print a JWT for a role", " member --claim sub=ada")
    .argument("<role>", "the name of the role")
    .option("--claim <name=value>", "an additional claim (repeatable)", pairs)
    .option("--minutes <count>", "how long the token is valid (default: 60)", positiveInteger)
    .addOption(jsonOption())
    .action(actionFor("rest token", "role"));
}

export function addTracing(program: Command): void {
  const example = " http://127.0.0.1:4318";
  const tracing = commandGroup(
    program,
    "tracing",
    "send traces of requests to OpenTelemetry",
    `quorate tracing on${example}`,
  );
  const subcommand = (name: string, summary: string, more = ""): Command =>
    withAddressOptions(localCommand(tracing, name, summary, `quorate tracing ${name}${more}`)).addOption(
      jsonOption(),
    );
  subcommand("on", "enable tracing, or replace its settings", example)
    .argument("<endpoint>", "the URL of a collector that accepts OTLP over HTTP")
    .option(
      "--ratio <share>",
      "the fraction of requests without a traceparent to trace, from 0 to 1 (default: 0.001)",
      Number,
    )
    .option(
      "--per-second <count>",
      "the maximum number of traces per second for each gateway worker (default: 100)",
      positiveInteger,
    )
    .action(actionFor("tracing on", "endpoint"));
  subcommand("off", "disable tracing").action(actionFor("tracing off"));
  subcommand("show", "print the tracing settings").action(actionFor("tracing show"));
}
