// needs: postgres
/** Messages can be reworded without changing what any program does, except those that are marked as frozen. */
import { execFileSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { readLastExit } from "@quorate/common";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";
import { textMatches } from "./lib/text-matches.ts";

const sources = execFileSync("git", ["ls-files", "-z"], { cwd: repoRoot, encoding: "utf8" })
  .split("\0")
  .filter((file) => /\/src\/.*\.(ts|c|h)$|^sql\/quorate\w*\/.*\.sql$/.test(file))
  .filter((file) => !/(^|\/)(lab|sim|torture)\/src\//.test(file) && existsSync(path.join(repoRoot, file)))
  .map((file) => ({ file, text: readFileSync(path.join(repoRoot, file), "utf8") }));

const readers = /\/(peer-texts|extension-protocol)\.ts:/;

/** Files whose job is to read the texts of PostgreSQL, pgBackRest or the system's tools, or users' SQL. */
const foreignReaders =
  /\/(adopt\/standby|archive-replay|backup-failures|bad-pages|bundles\/(from-deb|target)|verify-report|damage|page-signs|postgres-(process|messages)|replay-probes|session-probe|login-(advice|probes)|checks\/sessions|stats\/outcomes|advisor\/(calls|code)|replay\/(script|steps))\.ts:/;

/** Words that may be looked for elsewhere, although one of our strings has them. */
const allowed: readonly string[] = [
  // PostgreSQL's
  ...[
    "invalid value for",
    "could not load",
    "in file",
    "does not exist",
    "out of shared memory",
    "insufficient parameter settings",
  ],
  ...["read committed", "repeatable read", "idle in transaction", "configuration file", "command line"],
  "Database system identifier",
  "at restore point",
  // How it begins the list of a statement's parameters
  "firstParameter",
  // gRPC's
  "waiting for",
  // The prefix of the names of prepared statements
  "serverNamePrefix",
  // A label that the support bundle keeps. If it is reworded, the bundle only leaves out more.
  "clients wait",
  // Frozen where they are written, because they are stored
  ...["crashPrefix", "Sized for", "bytes and", "rights on", "password of", "of the database"],
];

test("no code decides by the wording of our own messages, or by the name of a C function", async (t) => {
  const found = textMatches(sources);
  t.ok(found.filter(({ place }) => readers.test(place)).length > 3, "the readers of such texts are found");
  t.same(
    found.filter(
      ({ place, words }) => !readers.test(place) && !foreignReaders.test(place) && !allowed.includes(words),
    ),
    [],
    "use a code, a condition or a field: see docs/internals/formats.md#errors-in-code",
  );
  const writers = [
    { file: "a.ts", text: 'throw new Error("the disk of n1 is too slow");' },
    { file: "a.c", text: "static void\ntell_more(void)" },
  ];
  const count = (text: string): number => textMatches([...writers, { file: "b.ts", text }]).length;
  const bad = [
    'if (error.message.includes("too slow")) {',
    "const isSlow = /^the disk of \\S+/.test(problem);",
    'const pattern = new RegExp("is too slow$");',
    'if (error.field("D") === "the disk of n1 is too slow") {',
    "if (why.endsWith(slowWords)) {",
    'if (error.field("R") === "tell_more") {',
  ];
  t.same(
    bad.filter((line) => count(line) === 0),
    [],
    "control",
  );
  t.equal(
    count('if (error.message.includes("could not fork")) {'),
    0,
    "another program's text may be matched",
  );
});

/** The words that must stay, as the source has them, and the number of places that write them. */
// biome-ignore-start lint/suspicious/noTemplateCurlyInString: these are pieces of source code
const frozen: readonly (readonly [words: string, places: number])[] = [
  // These are read where they are quoted.
  ["the certificate of ${name} is revoked", 1],
  [": wait until it follows'", 1],
  ['; Quorate keeps trying"', 4],
  // These are stored, or shown as a node's last exit.
  ["`exit code ${code}`", 1],
  ['"stopped (', 2],
  ["`stopped: ", 1],
  ["`can't connect", 2],
  ["doesn't answer", 1],
  ['"the materializer has crashed"', 1],
  ["`its volume of ${totalBytes} bytes is full`", 1],
  ["`reading the catalogs", 1],
  ["`Tenants: ", 1],
  ["`Sized for ${memoryBytes} bytes and ${cores} cores.`", 1],
  ["`password of ", 1],
  ["`setting ${name} of the database`", 1],
  ["rights on ", 3],
];

// biome-ignore-end lint/suspicious/noTemplateCurlyInString: see above

test("frozen texts keep their words", async (t) => {
  // The formatter may move a text to the line after the one that is marked.
  const marked = sources.flatMap(({ text }) => [...text.matchAll(/Frozen text:.*\n(?=(.*\n.*))/g)]);
  const texts = marked.map(([, lines = ""]) => lines);
  for (const [words, places] of frozen) {
    t.equal(texts.filter((text) => text.includes(words)).length, places, words);
  }
  t.same(
    texts.filter((text) => !frozen.some(([words]) => text.includes(words))),
    [],
    "each marked text is listed",
  );
});

test("stored texts are understood", async (t) => {
  t.strictSame(
    ["exit code 1: out of shared memory", "exit code 0", "stopped (fast)", "killed by SIGKILL"].map(
      readLastExit,
    ),
    [
      { how: "exited", error: "out of shared memory" },
      { how: "exited", error: "" },
      { how: "stopped", error: "" },
      { how: "other", error: "" },
    ],
  );
});
