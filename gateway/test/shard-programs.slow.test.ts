// needs: postgres
/**
 * Random programs with triggers do on shards what they do on one plain server, unless they are refused.
 * GATEWAY_FUZZ_PROGRAMS makes it longer, and GATEWAY_FUZZ_SEED begins elsewhere.
 */
import { isDeepStrictEqual } from "node:util";
import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import {
  allRows,
  cleaning,
  firstRows,
  follower,
  functions,
  type Program,
  placing,
  programOf,
  roles,
  rowsAtHome,
  shuffling,
  tables,
  type Write,
} from "./lib/trigger-programs.ts";
import { type Step, startTwins } from "./lib/twins.ts";

const firstSeed = Number(process.env["GATEWAY_FUZZ_SEED"] ?? 1);
const programs = Number(process.env["GATEWAY_FUZZ_PROGRAMS"] ?? 4);
/** A program's definitions cost as much as twenty writes, so a run with chosen seeds has more writes for each. */
const writes = programs > 20 || firstSeed > 1 ? 100 : 25;
const shuffles = 60;

type Ask = (step: Step) => Promise<string[]>;

const isError = (line: string): boolean => line.startsWith("E ");

const defers = ({ definitions }: Program): boolean =>
  definitions.some((each) => each.includes("initially deferred"));

/** The answer to the write, and all rows afterwards. Deferred triggers fire shard by shard, so their order isn't compared. */
async function run(ask: Ask, program: Program, write: Write, isFirst: boolean): Promise<string[]> {
  const hasOrder = write.isOrdered && !defers(program);
  const answer = await ask(write.step);
  if (answer.some(isError)) {
    return answer;
  }
  const deferred = defers(program) ? await ask("set constraints all immediate") : [];
  const rows = await ask(`${allRows}; ${rowsAtHome(hasOrder && isFirst)}`);
  return [...(hasOrder ? answer : answer.toSorted()), ...deferred.toSorted(), ...rows.toSorted()];
}

/** Of an error only the code counts, because it may be that of another row. Notices may come shard by shard, and with another context. */
function outcomeOf(answer: readonly string[]): readonly string[] {
  const code = /\bC([0-9A-Z]{5})\b/.exec(answer.find(isError) ?? "")?.[1];
  if (code !== undefined) {
    return [code];
  }
  const notices = answer.filter((line) => line.startsWith("N ")).map((line) => line.replace(/\|W.*/s, ""));
  return [...notices.sort(), ...answer.filter((line) => !line.startsWith("N "))];
}

/** Whether one server has this very outcome if it has stored its rows in another order. */
async function isPossible(
  plain: Ask,
  program: Program,
  all: readonly Write[],
  outcome: readonly string[],
): Promise<boolean> {
  for (let order = 0; order < shuffles; order++) {
    const errors = (await plain(`rollback; begin; ${shuffling(order)}; ${program.opening}`)).filter(isError);
    if (errors.length > 0) {
      throw new Error(`the rows could not be shuffled: ${errors}`);
    }
    let answer: string[] = [];
    for (const write of all) {
      answer = await run(plain, program, write, write === all[0]);
    }
    if (isDeepStrictEqual(outcomeOf(answer), outcome)) {
      return true;
    }
  }
  return false;
}

test("programs with triggers, policies, cascades and changes of keys", async (t) => {
  const { same, errorsOf, answersTo, servers, sharded, plain } = await startTwins(t);
  await Promise.all(servers.map((server) => server.sql(roles)));
  await same(t, [tables]);
  t.equal(await errorsOf(placing), "");
  await same(t, [follower, firstRows, functions]);
  let [compared, refused, shuffled] = [0, 0, 0];
  for (let seed = firstSeed; seed < firstSeed + programs; seed++) {
    const program = programOf(Random.stream(seed, "triggers"), writes);
    const { definitions, opening } = program;
    await same(t, [definitions.join(";"), `begin; ${opening}`]);
    const earlier: Write[] = [];
    for (const write of program.writes) {
      const [found = [], wanted = []] = await Promise.all(
        [sharded, plain].map((ask) => run(ask, program, write, earlier.length === 0)),
      );
      const refusals = /^E .*\bC(0A000|QR01[12])\b/;
      const refusal = found.find((line) => refusals.test(line) && !wanted.includes(line));
      const differs = !isDeepStrictEqual(outcomeOf(found), outcomeOf(wanted));
      const errors = [...found, ...wanted].filter(isError);
      if (refusal !== undefined) {
        refused++;
        t.comment(`seed ${seed}: ${write.title} is refused: ${/\|M([^|]*)/.exec(refusal)?.[1]}`);
      } else if (differs && (await isPossible(plain, program, [...earlier, write], outcomeOf(found)))) {
        shuffled++;
      } else {
        compared++;
        t.same(outcomeOf(found), outcomeOf(wanted), `seed ${seed}: ${write.title}`, {
          definitions: [opening, ...definitions],
          earlier: earlier.map(({ title }) => title),
          errors,
        });
      }
      earlier.push(write);
      if (!write.stays || defers(program) || differs || errors.length > 0) {
        await answersTo(`rollback; begin; ${opening}`);
        earlier.length = 0;
      }
    }
    await same(t, ["rollback", cleaning]);
    await (seed % 8 === 0 && answersTo("vacuum"));
  }
  t.ok(
    (refused + shuffled) * 5 < compared,
    `${compared} writes were compared, ${shuffled} agreed with another order of rows, and only ${refused} were refused`,
  );
});
