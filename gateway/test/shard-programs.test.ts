/**
 * Random programs with triggers do on shards what they do on one plain server, unless they are refused.
 * GATEWAY_FUZZ_PROGRAMS makes it longer, and GATEWAY_FUZZ_SEED begins elsewhere.
 */
import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { allRows, firstRows, follower, placing, programOf, tables } from "./lib/trigger-programs.ts";
import { startTwins } from "./lib/twins.ts";

const firstSeed = Number(process.env["GATEWAY_FUZZ_SEED"] ?? 1);
const programs = Number(process.env["GATEWAY_FUZZ_PROGRAMS"] ?? 6);

/** Of an error only the code counts, because it may be that of another row. */
const outcomeOf = (answer: readonly string[]): string =>
  /\bC([0-9A-Z]{5})\b/.exec(answer.find((line) => line.startsWith("E")) ?? "")?.[1] ?? answer.join("\n");

test("programs with triggers, cascades and changes of keys", async (t) => {
  const { same, errorsOf, answersTo } = await startTwins(t);
  await same(t, [tables]);
  t.equal(await errorsOf(placing), "");
  await same(t, [follower, firstRows]);
  let [compared, refused] = [0, 0];
  for (let seed = firstSeed; seed < firstSeed + programs; seed++) {
    const { triggers, writes } = programOf(Random.stream(seed, "triggers"), 12);
    await same(t, [["begin", ...triggers, "savepoint s"].join(";")]);
    for (const { title, step, isOrdered } of writes) {
      const [found = "", wanted] = (await answersTo(step)).map(outcomeOf);
      if (/^(0A000|QR01[12])$/.test(found)) {
        refused++;
        t.comment(`seed ${seed} is refused with ${found}: ${title}`);
      } else {
        compared++;
        const log = `select what from log order by ${isOrdered ? "id" : "what"}`;
        const [state, wantedState] = await answersTo(`${allRows}; ${log}`);
        t.same([found, state], [wanted, wantedState], `seed ${seed}: ${title}`, { triggers });
      }
      await answersTo("rollback to s");
    }
    await same(t, ["rollback"]);
  }
  t.ok(refused * 5 < compared, `${compared} writes were compared, and only ${refused} refused`);
});
