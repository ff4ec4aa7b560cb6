// needs: postgres
/** The gateway's side of gateway/shard-protocol.md. regress/test/gateway-protocol.test.ts has the shard's side. */
import { globSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { message } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { readError } from "@quorate/wire/errors.ts";
import { test } from "tap";
import { errorCondition, isIndexProgress, readShardNotice } from "../src/backend/extension-protocol.ts";
import { questionKinds } from "../src/shards/questions/probes.ts";

type Fields = Record<string, string | undefined>;

type Group = "questions" | "reports" | "clock" | "session" | "calls" | "orders";

const vectors: {
  /** For each word, the release that added it. */
  messages: Record<Group, Record<string, string>>;
  notices: Record<string, { fields: Fields; read: { clock?: string; bytes?: string } | null }>;
  indexProgress: Fields;
  errors: Record<string, { fields: Fields; condition: string | null }>;
} = JSON.parse(readFileSync(new URL("../../extension/test/gateway-protocol.json", import.meta.url), "utf8"));

const present = (fields: Fields): [string, string][] =>
  Object.entries(fields).flatMap(([letter, value]) => (value === undefined ? [] : [[letter, value]]));

function conditionIn(fields: Fields): string | null {
  const text = present(fields).map(([letter, value]) => `${letter}${value}\0`);
  const bytes = message(be.error, `${text.join("")}\0`);
  return errorCondition(readError(bytes, 0, bytes.length)) ?? null;
}

test("notices are read by their channel", async (t) => {
  for (const [name, { fields, read }] of Object.entries(vectors.notices)) {
    const wanted = read && {
      ...read,
      ...(read.clock !== undefined && { clock: BigInt(read.clock) }),
      ...(read.bytes !== undefined && { bytes: Buffer.from(read.bytes) }),
    };
    t.strictSame(readShardNotice(new Map(present(fields))) ?? null, wanted, name);
    t.notOk(isIndexProgress(new Map(present(fields))), `${name} is no progress`);
  }
  t.ok(isIndexProgress(new Map(present(vectors.indexProgress))));
});

test("an error's condition is read from its field, and never from its DETAIL", async (t) => {
  for (const [name, { fields, condition }] of Object.entries(vectors.errors)) {
    t.equal(conditionIn(fields), condition, name);
    t.equal(conditionIn({ ...fields, D: "Other words." }), condition, `${name}, by the field alone`);
    t.equal(conditionIn({ ...fields, d: undefined }), null, `${name}, without the field`);
    t.equal(conditionIn({ ...fields, d: "integer", D: "Other words." }), null, `${name}, control`);
  }
});

const root = join(import.meta.dirname, "../..");
const read = (file: string): string => readFileSync(join(root, file), "utf8");
const shardSources = globSync("extension/src/sharding/**/*.c", { cwd: root }).map(read);
const page = read("gateway/shard-protocol.md");

/**
 * Where the messages of each group are. `shard` matches the code in C that is followed by a message's word, and `gateway`
 * has the files under gateway/src/ that read or write those words. For questions, the gateway has a list instead.
 */
const places: Record<Group, { heading: string; shard: RegExp; gateway: readonly string[] }> = {
  questions: {
    heading: "Questions",
    shard: /\b(?:shard_ask_(?:gateway|for_number|others_at_length)|ask_to_recall)\(/,
    gateway: [],
  },
  reports: {
    heading: "Reports",
    shard: /\b(?:shard_report|add_errand)\(/,
    gateway: ["shards/{session,transactions/reports,execution/by-id,ddl/indexes}.ts"],
  },
  clock: {
    heading: "The clock",
    shard: /\b(?:tell_stamps|shard_tell_with_answer)\(/,
    gateway: ["backend/extension-protocol.ts"],
  },
  session: {
    heading: "Changes of the session",
    shard: /\bshard_tell_gateway\(/,
    gateway: ["backend/extension-protocol.ts", "shards/{session,connections/shard-session-owner}.ts"],
  },
  calls: {
    heading: "Calls",
    shard: /\b(?:shard_tell_caller|exchange)\(/,
    gateway: ["shards/{calls/calls,connections/shard-session}.ts"],
  },
  orders: {
    heading: "Orders",
    shard: /strncmp\(order, |#define AFTER_ORDER/,
    gateway: [
      "shards/transactions/{commit,deferred,late-snapshots,relays,snapshots,waiting-triggers}.ts",
      "shards/{connections/earlier-commits,ddl/blocks,execution/references,execution/tries}.ts",
    ],
  },
};
const groups = Object.keys(places) as Group[];

const wordsIn = (text: string, pattern: RegExp): string[] =>
  [...text.matchAll(pattern)].map(([, word = ""]) => word);

/** The words with which no string in these sources begins. Some messages are put together before they are sent. */
const missingIn = (sources: readonly string[], words: readonly string[]): string[] =>
  words.filter((word) => !sources.some((text) => new RegExp(`["'\`^]${word}[ "$]`).test(text)));

/** The differences between these words and those of the shard's code. */
function differencesInShard(
  group: Group,
  words: readonly string[],
): { unlisted: string[]; unused: string[] } {
  const { shard } = places[group];
  const sources = shardSources.filter((text) => shard.test(text));
  const used = wordsIn(sources.join("\n"), new RegExp(`(?:${shard.source})[^"\n]*"([a-z][a-z-]*)[ "]`, "g"));
  return { unlisted: used.filter((word) => !words.includes(word)), unused: missingIn(sources, words) };
}

/** For each word in the table under this heading, the release in its first row. */
function releasesOnPage(heading: string): Record<string, string> {
  const section = page.split(/^#+ /m).find((each) => each.startsWith(`${heading}\n`)) ?? "";
  const rows = [...section.matchAll(/^\| (`.*?) \| (\d+\.\d+) \|/gm)].reverse();
  return Object.fromEntries(
    rows.flatMap(([, cell = "", since = ""]) =>
      wordsIn(cell, /`([a-z-]+)[^`]*`/g).map((word) => [word, since]),
    ),
  );
}

test("the table of messages agrees with the shard, the gateway and the protocol's page", async (t) => {
  for (const group of groups) {
    const listed = vectors.messages[group];
    const words = Object.keys(listed);
    const { heading, gateway } = places[group];
    const files = gateway.flatMap((pattern) => globSync(`gateway/src/${pattern}`, { cwd: root }));
    t.same(differencesInShard(group, words), { unlisted: [], unused: [] }, `${group} of the shard`);
    t.same(releasesOnPage(heading), listed, `${group} on the page`);
    if (group === "questions") {
      t.same(questionKinds.toSorted(), words.toSorted(), "questions of the gateway");
    } else {
      t.same(missingIn(files.map(read), words), [], `${group} of the gateway`);
    }
  }
  const purposes = / purposes\[\] = \{(.*)\}/.exec(shardSources.join("\n"))?.[1] ?? "";
  const probes = wordsIn(purposes, /"(.*?)"/g);
  t.same(probes, questionKinds.slice(0, Math.max(1, probes.length)), "the purposes of probes");
});

test("control: a word that only the table or only the shard has is found", async (t) => {
  for (const group of groups) {
    const { unlisted, unused } = differencesInShard(group, ["no-such-word"]);
    t.not(unlisted.length, 0, group);
    t.same(unused, ["no-such-word"], group);
  }
});
