// needs: nothing
/** The documentation as a whole: its links lead somewhere, its references agree with the code, and the changelog stays readable. */
import { execFileSync } from "node:child_process";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { buildProgram } from "@quorate/cli/program.ts";
import { backupConfigSchema } from "@quorate/config/backup-config.ts";
import { orchestratorConfigSchema } from "@quorate/config/orchestrator-config.ts";
import { sidecarConfigSchema } from "@quorate/config/sidecar-config.ts";
import type { Command } from "commander";
import { test } from "tap";
import { z } from "zod";
import { repoRoot } from "../scripts/lib/repo.ts";
import { placesNamedIn } from "./lib/named-pages.ts";
import { commandsOf, startPages } from "./lib/pages.ts";
import { linesNotPrinted, stepsOf } from "./lib/transcript.ts";
import { withCapabilities } from "./references/capabilities.ts";
import { withCommands } from "./references/commands.ts";
import { fieldsOf, withSidecarSettings } from "./references/sidecar-settings.ts";

const pages = execFileSync("git", ["ls-files", "-z", "*.md"], { cwd: repoRoot, encoding: "utf8" })
  .split("\0")
  .filter((file) => file !== "" && existsSync(path.join(repoRoot, file)));

const read = (file: string): string => readFileSync(path.join(repoRoot, file), "utf8");
const withoutCode = (text: string): string => text.replace(/^```[\s\S]*?^```/gm, "");

/** The name that a heading has in a link, as GitHub makes it. */
const anchorOf = (heading: string): string =>
  heading
    .replace(/\[([^\]]*)\]\([^)]*\)/g, "$1")
    .trim()
    .toLowerCase()
    .replace(/[^\p{L}\p{N}_\- ]/gu, "")
    .replaceAll(" ", "-");

const anchorsOf = (page: string): string[] =>
  [...withoutCode(page).matchAll(/^#+ (.+)$/gm)].map(([, heading = ""]) => anchorOf(heading));

/** The links of a page that lead nowhere. */
function brokenLinks(file: string, text: string): string[] {
  const targets = [...withoutCode(text).matchAll(/\]\(([^)\s]+)\)/g)].map(([, target = ""]) => target);
  return targets.filter((target) => {
    if (/^[a-z]+:/.test(target)) {
      return false;
    }
    const [name = "", anchor] = target.split("#");
    const to = name === "" ? file : path.join(path.dirname(file), name);
    if (to !== file && !existsSync(path.join(repoRoot, to))) {
      return true;
    }
    return anchor !== undefined && !anchorsOf(to === file ? text : read(to)).includes(anchor);
  });
}

test("links lead to a file, and to a heading in it", async (t) => {
  t.ok(pages.includes("docs/README.md"));
  for (const file of pages) {
    t.same(brokenLinks(file, read(file)), [], file);
  }
  const bad =
    "# One\n[a](#one) [b](#two) [c](nowhere.md) [d](../README.md#nothing) [e](https://example.com/x)";
  t.same(brokenLinks("docs/x.md", bad), ["#two", "nowhere.md", "../README.md#nothing"], "control");
});

test("the pages and headings that messages, alerts and comments name exist", async (t) => {
  const isMissing = (place: string): boolean => {
    const [page = "", heading] = place.split("#");
    const exists = existsSync(path.join(repoRoot, page));
    return !exists || (heading !== undefined && !anchorsOf(read(page)).includes(anchorOf(heading)));
  };
  // Released SQL can't be edited, and so neither can the comments in a function that it has.
  const lines = execFileSync(
    "git",
    ["grep", "-hIF", "docs/", "--", ":!*.md", ":!*.sql", ":!*.test.ts", ":!tests/lib/named-pages.ts"],
    { cwd: repoRoot, encoding: "utf8" },
  );
  const named = new Set(placesNamedIn(lines));
  t.ok(named.has("docs/recover.md#Too many machines are gone") && named.size > 100, `${named.size} places`);
  t.same([...named].filter(isMissing), []);
  const bad =
    'See "Lost" in docs/recover.md, docs/recover.md#one-table, docs/recover.md#two or docs/lost.md.';
  t.same(
    placesNamedIn(bad).filter(isMissing),
    ["docs/recover.md#Lost", "docs/recover.md#two", "docs/lost.md"],
    "control",
  );
});

test("the table of contents lists every page for users, except pointers to other pages", async (t) => {
  const index = read("docs/README.md") + read("docs/internals/README.md").replaceAll("](../", "](");
  const unlisted = pages
    .filter((file) => /^docs\/(?!internals\/|README)/.test(file))
    .filter((file) => !/^(#.+\n\n)+This is now in /.test(read(file)))
    .filter((file) => !index.includes(`](${file.slice("docs/".length)}`));
  t.same(unlisted, []);
});

test("what the pages tell to run works with any Node, not only with the pinned one", async (t) => {
  const plainNode = /(?<!npx |bin\/)\bnode [\w./-]+\.ts\b/g;
  for (const file of pages) {
    t.same(read(file).match(plainNode), null, file);
  }
  t.same(
    "node a/b.ts; npx node a/b.ts; `node c.ts`".match(plainNode),
    ["node a/b.ts", "node c.ts"],
    "control",
  );
});

/** What the command line has against these words. It reads them, and does nothing. */
function objectionTo(words: string): string | undefined {
  const disarm = (command: Command): Command => {
    command.commands.forEach(disarm);
    return command
      .action(() => undefined)
      .exitOverride()
      .configureOutput({ writeErr: () => undefined });
  };
  const args = (words.match(/'[^']*'|[^\s…]+/g) ?? []).map((word) => word.replaceAll("'", ""));
  try {
    disarm(buildProgram(() => undefined)).parse(args, { from: "user" });
    return undefined;
  } catch (error) {
    return String(error);
  }
}

test("the command line takes all commands of the start pages, also those that need Docker or Kubernetes", async (t) => {
  const calls = startPages
    .flatMap((page) => commandsOf(page))
    .flatMap((line) => /(?:^|[(;] ?|(?:sudo|npx|kubectl|exec n1) )quorate ([^<>|)]+)/.exec(line)?.[1] ?? []);
  t.ok(calls.length >= 40, `${calls.length} commands`);
  for (const words of calls) {
    // These two are the plugin's for kubectl.
    t.equal(objectionTo(words.replace(/ --cluster \w+ -n \w+/, "")), undefined, words);
  }
  for (const words of ["node ini", "status --all-of-it", "node kill", "up --nodes many"]) {
    t.ok(objectionTo(words), `control: ${words}`);
  }
});

test("each alert names its runbook, and each runbook has an alert", async (t) => {
  const runbooks = { "alerts.yml": "docs/runbooks.md", "fleet-alerts.yml": "docs/fleet-runbooks.md" };
  for (const [file, page] of Object.entries(runbooks)) {
    const rules = read(`deploy/monitoring/${file}`).split("- alert: ").slice(1);
    const alerts = rules.map((rule) => ({
      name: rule.split("\n")[0] ?? "",
      link: /runbook: (\S+)/.exec(rule)?.[1],
    }));
    const sections = [...read(page).matchAll(/^### (Quorate\w+)\n((?:(?!##).*\n)*)/gm)];
    t.ok(alerts.length > 10, file);
    t.same(
      alerts.filter(({ name, link }) => link !== `${page}#${anchorOf(name)}`),
      [],
    );
    t.same(sections.map(([, name]) => name).sort(), alerts.map(({ name }) => name).sort());
    t.same(
      sections.filter(([, , text = ""]) => !/^1\. /m.test(text)).map(([, name]) => name),
      [],
      "each has steps",
    );
  }
});

test("the alerts, the runbooks, the guide and --help begin with the same command", async (t) => {
  const firstIn = (text: string) => /quorate [a-z]+\b(?=["`])/.exec(text)?.[0];
  const actions = read("deploy/monitoring/alerts.yml").match(/action: .*/g) ?? [];
  const texts = ["README", "runbooks", "diagnose", "recover"].map((page) => read(`docs/${page}.md`));
  const help = buildProgram(() => undefined).helpInformation();
  t.ok(actions.length > 10);
  t.same([...new Set([...actions, ...texts, help].map(firstIn))], ["quorate doctor"]);
});

test("the command line takes the commands of the runbooks", async (t) => {
  const text = ["docs/runbooks.md", "docs/fleet-runbooks.md"].map(read).join("\n");
  const calls = new Set([...text.matchAll(/`quorate ([^`]+)`/g)].map(([, words = ""]) => words));
  t.ok(calls.size >= 40, `${calls.size} commands`);
  for (const words of calls) {
    t.equal(objectionTo(words), undefined, words);
  }
});

test("the command line takes the commands of the guide's procedures", async (t) => {
  const text = ["production", "backup", "recover", "upgrade", "leave"]
    .map((page) => read(`docs/${page}.md`))
    .join("\n");
  const calls = [...text.matchAll(/^ *(?:\$ )?quorate (.+)$/gm)].map(([, words = ""]) => words);
  t.ok(calls.length >= 20, `${calls.length} commands`);
  for (const words of calls) {
    t.equal(objectionTo(words.replace(/ > .*/, "").replaceAll('"', "'")), undefined, words);
  }
});

test("the output of a tutorial may differ in what varies between runs, and in nothing else", async (t) => {
  const lacking = (text: string, printed: string): string[] =>
    stepsOf([{ language: "console", text }]).flatMap((step) => linesNotPrinted(step, printed));
  const status = "m1$ quorate status\n…\nn2  b  leader  3  0/50102A0\nn1  a  unknown  its sidecar …\n";
  t.same(lacking(status, "title\nn1 a unknown its sidecar is away\nn3 c leader 14 1/F0"), []);
  t.same(lacking(status, "n1 a unknown its sidecar is away\nn2 b follower 3 0/50102A0"), [
    "n2  b  leader  3  0/50102A0",
  ]);
  t.same(lacking("$ quorate status\nn2 streams\nn3 streams", "n2 streams"), ["n3 streams"]);
  t.same(lacking("$ quorate psql\n 42", " 43"), [" 42"]);
});

test("an entry of the changelog has at most two lines of 120 characters", async (t) => {
  const entries = read("CHANGELOG.md")
    .split("\n")
    .filter((line) => line.startsWith("- "));
  t.ok(entries.length > 0);
  t.same(
    entries.filter((entry) => entry.length > 240),
    [],
  );
});

test("docs/cli.md has the present commands", async (t) => {
  const page = read("docs/cli.md");
  t.equal(page, withCommands(page), "run npm run docs");
  const changed = buildProgram(() => undefined);
  changed.command("novel").description("a command that the page lacks");
  t.match(withCommands(page, changed), "**`novel`**: a command that the page lacks", "control");
});

test("docs/cli.md has what the operations require", async (t) => {
  const page = read("docs/cli.md");
  t.equal(page, withCapabilities(page), "run npm run docs");
});

/** The names that the extension gives to DefineCustom…Variable, directly or by a macro. */
function settingsOfExtension(): string[] {
  const source = readdirSync(path.join(repoRoot, "extension/src"), { recursive: true, encoding: "utf8" })
    .filter((file) => /\.[ch]$/.test(file))
    .map((file) => read(`extension/src/${file}`))
    .join("\n");
  return [...source.matchAll(/DefineCustom\w+Variable\(\s*(?:"([^"]+)"|(\w+))/g)].map(
    ([call, name, macro]) => name ?? new RegExp(`#define ${macro}\\s+"([^"]+)"`).exec(source)?.[1] ?? call,
  );
}

test("each setting of the extension has one row, and no other has", async (t) => {
  const rows = `${read("docs/settings.md")}${read("sql/README.md")}`.matchAll(/^\| `(quorate\w*\.\w+)` \|/gm);
  const settings = settingsOfExtension();
  t.ok(settings.length > 40);
  t.same([...rows].map(([, name]) => name).sort(), settings.sort());
});

test("docs/settings.md has the present fields of sidecar.json", async (t) => {
  const page = read("docs/settings.md");
  t.equal(page, withSidecarSettings(page), "run npm run docs");
  const changed = sidecarConfigSchema.extend({ novel: z.int().default(7) });
  t.match(withSidecarSettings(page, changed), "- `novel` (7)", "control");
});

test("the pages name each field of orchestrator.json and of the section backup", async (t) => {
  const lacking = (text: string, schema: z.ZodType): string[] =>
    Object.keys(fieldsOf(schema)).filter((name) => !new RegExp(`[\`"]${name}[\`"]`).test(text));
  const sections = read("docs/settings.md").split(/^## /m);
  const section = sections.find((each) => each.startsWith("orchestrator.json\n")) ?? "";
  t.same(lacking(section, orchestratorConfigSchema), []);
  t.same(lacking(read("docs/backup.md"), backupConfigSchema), []);
  t.same(lacking(read("docs/backup.md"), z.object({ novel: z.int() })), ["novel"], "control");
});
