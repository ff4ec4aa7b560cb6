/**
 * Random programs with triggers do on shards what they do on one plain server, unless they are refused.
 * GATEWAY_FUZZ_PROGRAMS makes it longer, and GATEWAY_FUZZ_SEED begins elsewhere.
 */
import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import {
  allRows,
  firstRows,
  follower,
  functions,
  logInOrder,
  placing,
  programOf,
  tables,
} from "./lib/trigger-programs.ts";
import { startTwins } from "./lib/twins.ts";

const firstSeed = Number(process.env["GATEWAY_FUZZ_SEED"] ?? 1);
const programs = Number(process.env["GATEWAY_FUZZ_PROGRAMS"] ?? 6);

/** Of an error only the code counts, because it may be that of another row. */
const outcomeOf = (answer: readonly string[]): readonly string[] =>
  /\bC([0-9A-Z]{5})\b/.exec(answer.find((line) => line.startsWith("E")) ?? "")?.slice(1) ?? answer;

test("programs with triggers, policies, cascades and changes of keys", async (t) => {
  const { same, errorsOf, answersTo } = await startTwins(t);
  await same(t, [tables]);
  t.equal(await errorsOf(placing), "");
  await same(t, [follower, firstRows, functions]);
  let [compared, refused] = [0, 0];
  for (let seed = firstSeed; seed < firstSeed + programs; seed++) {
    const { definitions, writes } = programOf(Random.stream(seed, "triggers"), 12);
    await same(t, [["begin", ...definitions, "savepoint s"].join(";")]);
    const defers = definitions.some((each) => each.includes("initially deferred"));
    for (const { title, step, isOrdered } of writes) {
      const answers = await answersTo(step);
      const deferred = defers ? await answersTo("set constraints all immediate") : [];
      // Deferred triggers fire shard by shard.
      const log = isOrdered && !defers ? logInOrder : "select what from log order by what";
      const states = await answersTo(`${allRows}; ${log}`);
      const [found = [], wanted = []] = answers.map((answer, at) =>
        [answer, deferred[at] ?? [], states[at] ?? []].flat(),
      );
      const refusal = found.find((line) => /^E .*\bC(0A000|QR01[12])\b/.test(line) && !wanted.includes(line));
      if (refusal === undefined) {
        compared++;
        t.same(outcomeOf(found), outcomeOf(wanted), `seed ${seed}: ${title}`, { definitions });
      } else {
        refused++;
        t.comment(`seed ${seed}: ${title} is refused: ${/\|M([^|]*)/.exec(refusal)?.[1]}`);
      }
      await answersTo("rollback to s");
    }
    await same(t, ["rollback"]);
  }
  t.ok(refused * 5 < compared, `${compared} writes were compared, and only ${refused} refused`);
});
