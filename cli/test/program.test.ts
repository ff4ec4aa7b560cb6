// needs: time
/**
 * Every verb of the command line, by walking the tree of commands: it explains itself with an example, speaks JSON, and
 * docs/cli.md lists it. Examples use options that exist.
 */
import { throws } from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { type Command, CommanderError } from "commander";
import t from "tap";
import { buildProgram } from "../src/program.ts";

const documentation = readFileSync(new URL("../../docs/cli.md", import.meta.url), "utf8");
/** psql prints what psql prints; it has options of its own for other forms. */
const withoutJson: ReadonlySet<string> = new Set(["psql", "fleet psql"]);

type Verb = {
  readonly words: string;
  readonly command: Command;
};

function verbsOf(command: Command, words: readonly string[] = []): { verbs: Verb[]; groups: Verb[] } {
  const here = { words: words.join(" "), command };
  if (command.commands.length === 0) {
    return { verbs: [here], groups: [] };
  }
  const below = command.commands.map((each) => verbsOf(each, [...words, each.name()]));
  return {
    verbs: [
      ...(command.registeredArguments.length > 0 ? [here] : []),
      ...below.flatMap(({ verbs }) => verbs),
    ],
    groups: [...(words.length === 0 ? [] : [here]), ...below.flatMap(({ groups }) => groups)],
  };
}

function helpOf(command: Command): string {
  let text = "";
  command.configureOutput({ writeOut: (part) => (text += part) });
  command.outputHelp();
  return text;
}

const program = buildProgram(() => undefined);
const { verbs, groups } = verbsOf(program);
const examples = verbs.flatMap(({ command }) =>
  [...helpOf(command).matchAll(/^ {2}\$ (?:\(umask 077; set -C; )?quorate (.+)$/gm)].map(
    ([, line = ""]) => line,
  ),
);

t.ok(verbs.length >= 29, `${verbs.length} verbs were found`);

for (const { words, command } of [...verbs, ...groups]) {
  t.test(`quorate ${words} explains itself`, (t) => {
    const help = helpOf(command);
    t.ok(command.description().length > 10, "what it does");
    t.match(
      help,
      new RegExp(`\\nExample:\\n {2}\\$ (\\(umask 077; set -C; )?quorate ${words}\\b`),
      "an example",
    );
    for (const option of command.options) {
      t.ok(option.description, `${option.flags} is explained`);
    }
    for (const argument of command.registeredArguments) {
      t.ok(argument.description, `${argument.name()} is explained`);
    }
    t.end();
  });
}

for (const { words, command } of verbs) {
  t.test(`quorate ${words}: JSON and documentation`, (t) => {
    const json = command.options.find(({ long }) => long === "--json");
    if (withoutJson.has(words)) {
      t.equal(json, undefined);
    } else {
      t.match(json?.description, /\bJSON\b/);
    }
    t.match(documentation, new RegExp(`^ *- \\*\\*\`${words}(\`| [A-Z[])`, "m"), "docs/cli.md lists it");
    t.end();
  });
}

t.test("no example saves a key in a way that could empty an earlier file", async (t) => {
  const saving = verbs.flatMap(
    ({ command }) => helpOf(command).match(/\$ .*(secret backup|backup config) >/g) ?? [],
  );
  t.match(saving, { length: 2, 0: "(umask 077; set -C; ", 1: "(umask 077; set -C; " });
});

t.test("what the examples show exists", (t) => {
  for (const line of examples) {
    const [own = ""] = line.split(" -- ");
    const found = verbs.filter(({ words }) => `${own} `.startsWith(`${words} `));
    const verb = found.sort((a, b) => b.words.length - a.words.length)[0];
    t.ok(verb, `quorate ${line}`);
    for (const [flag] of own.matchAll(/(?<= )--?[a-z][a-z-]*/g)) {
      const known = verb?.command.options.some(({ long, short }) => long === flag || short === flag);
      t.ok(known, `quorate ${line}: ${flag}`);
    }
  }
  t.end();
});

t.test("an option fills the operation's field, also if that has another name", (t) => {
  const cases = [
    ["workflow switch", "--max-pause", "3s", { mostPause: 3_000 }],
    ["workflow reverse", "--max-pause", "3s", { mostPause: 3_000 }],
    ["cluster upgrade", "--max-pause", "3s", { mostPause: 3_000 }],
    ["move orders", "--skip-check", "f g", { despite: ["f", "g"] }],
    ["reshard balance", "--skip-check", "f g", { despite: ["f", "g"] }],
  ] as const;
  for (const [line, flag, values, expected] of cases) {
    const root = buildProgram(() => undefined);
    const command = verbsOf(root).verbs.find(({ words }) => line.startsWith(words))?.command ?? root;
    command.action(() => undefined);
    root.parse(`${line} ${flag} ${values}`.split(" "), { from: "user" });
    t.has(command.opts(), expected, `${line} ${flag}`);
  }
  t.end();
});

/** What a new program prints for these arguments, which must end it before any command runs. */
function answerTo(...args: string[]): string {
  let text = "";
  const write = (part: string) => (text += part);
  const root = buildProgram(() => undefined).configureOutput({ writeOut: write, writeErr: write });
  throws(() => root.exitOverride().parse(args, { from: "user" }), CommanderError);
  return text;
}

t.test("surplus arguments aren't repeated, because a URL among them may have a password", async (t) => {
  const args = ["import", "check", "postgres://me:secret@127.0.0.1:1/shop", "stray"];
  const main = fileURLToPath(new URL("../src/main.ts", import.meta.url));
  const { stderr } = spawnSync(process.execPath, [main, ...args], { encoding: "utf8" });
  t.match(stderr, /too many arguments.* but got 2\.\n/);
  t.notMatch(stderr, "secret");
});

t.test("--help has the daily commands, and --help-all has every command", async (t) => {
  const listedIn = (help: string): string[] => help.match(/(?<=^ {2})[a-z][a-z-]*/gm) ?? [];
  const names = program.commands.map((command) => command.name());
  const daily = listedIn(answerTo("--help"));
  t.equal(daily.length, 12);
  t.equal(daily[0], "doctor");
  t.same(
    daily.filter((name) => !names.includes(name)),
    [],
  );
  t.match(answerTo("--help"), "quorate --help-all");
  t.equal(answerTo("help"), answerTo("--help"));
  const all = listedIn(answerTo("--help-all"));
  t.same(
    names.filter((name) => !all.includes(name)),
    [],
  );
  t.match(answerTo("vacum"), "Did you mean vacuum?", "a command that isn't daily is still suggested");
});

t.test("it starts the other programs, too", (t) => {
  const bin = fileURLToPath(new URL("../bin/quorate.js", import.meta.url));
  const nowhere = ["--config", "/nonexistent/x.json"];
  for (const name of ["gateway", "sidecar", "orchestrator"]) {
    const { status, stderr } = spawnSync(process.execPath, [bin, name, ...nowhere], { encoding: "utf8" });
    t.equal(status, 2, `${name}: the configuration has to be changed`);
    t.match(stderr, /\/nonexistent\/x\.json/);
    t.match(answerTo("--help-all"), new RegExp(`^ {2}${name} --config`, "m"), "the help names it");
  }
  t.end();
});

t.test("a restore of a lost cluster says which file it needs", async (test) => {
  const bin = fileURLToPath(new URL("../bin/quorate.js", import.meta.url));
  const dir = test.testdir();
  const restore = (...args: string[]): string =>
    spawnSync(process.execPath, [bin, "restore", "latest", "--dry-run", ...args], { encoding: "utf8" })
      .stderr;
  test.match(
    restore("--dir", dir),
    /there is no cluster in .*If the cluster is lost, add --from-backup FILE/,
  );
  test.match(restore("--from-backup", dir), /is a directory, .* saved output of "quorate secret backup"/);
});
