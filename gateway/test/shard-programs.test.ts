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
  roles,
  tables,
} from "./lib/trigger-programs.ts";
import { startTwins } from "./lib/twins.ts";

const firstSeed = Number(process.env["GATEWAY_FUZZ_SEED"] ?? 1);
const programs = Number(process.env["GATEWAY_FUZZ_PROGRAMS"] ?? 6);

/** Of an error only the code counts, because it may be that of another row. Notices may come shard by shard, and with another context. */
function outcomeOf(answer: readonly string[]): readonly string[] {
  const code = /\bC([0-9A-Z]{5})\b/.exec(answer.find((line) => line.startsWith("E")) ?? "")?.[1];
  if (code !== undefined) {
    return [code];
  }
  const notices = answer.filter((line) => line.startsWith("N ")).map((line) => line.replace(/\|W.*/s, ""));
  return [...notices.sort(), ...answer.filter((line) => !line.startsWith("N "))];
}

test("programs with triggers, policies, cascades and changes of keys", async (t) => {
  const { same, errorsOf, answersTo, servers } = await startTwins(t);
  await Promise.all(servers.map((server) => server.sql(roles)));
  await same(t, [tables]);
  t.equal(await errorsOf(placing), "");
  await same(t, [follower, firstRows, functions]);
  let [compared, refused] = [0, 0];
  for (let seed = firstSeed; seed < firstSeed + programs; seed++) {
    const { definitions, writes } = programOf(Random.stream(seed, "triggers"), 12);
    await same(t, [["begin", ...definitions, "savepoint s"].join(";")]);
    const defers = definitions.some((each) => each.includes("initially deferred"));
    const earlier: string[] = [];
    for (const { title, step, isOrdered, stays } of writes) {
      // Deferred triggers fire shard by shard.
      const hasOrder = isOrdered && !defers;
      const answers = (await answersTo(step)).map((answer) => (hasOrder ? answer : answer.toSorted()));
      const deferred = defers ? await answersTo("set constraints all immediate") : [];
      const log = hasOrder && earlier.length === 0 ? logInOrder : "select what from log order by what";
      const states = await answersTo(`${allRows}; ${log}`);
      const [found = [], wanted = []] = answers.map((answer, at) =>
        [answer, deferred[at]?.toSorted() ?? [], states[at] ?? []].flat(),
      );
      // An upsert can't update a row with another key.
      const refusals = title.includes("do update")
        ? /^E .*\bC(0A000|QR01[12]|23505)\b/
        : /^E .*\bC(0A000|QR01[12])\b/;
      const refusal = found.find((line) => refusals.test(line) && !wanted.includes(line));
      if (refusal === undefined) {
        compared++;
        t.same(outcomeOf(found), outcomeOf(wanted), `seed ${seed}: ${title}`, {
          definitions,
          earlier,
          errors: [...found, ...wanted].filter((line) => line.startsWith("E ")),
        });
      } else {
        refused++;
        t.comment(`seed ${seed}: ${title} is refused: ${/\|M([^|]*)/.exec(refusal)?.[1]}`);
      }
      earlier.push(title);
      if (!stays || defers || [...found, ...wanted].some((line) => line.startsWith("E "))) {
        await answersTo("rollback to s");
        earlier.length = 0;
      }
    }
    await same(t, ["rollback"]);
  }
  t.ok(refused * 5 < compared, `${compared} writes were compared, and only ${refused} refused`);
});
