// needs: postgres
/** The choice of directed rounds: by the seed, all of them in time, and none where another one would spoil it. */
import { test } from "tap";
import { Choices } from "../lib/choices.ts";
import { chooseTraps } from "../lib/directed-round.ts";
import { traps } from "../lib/traps.ts";

const choices = (seed: number) => {
  const random = new Choices(seed);
  return Array.from({ length: 60 }, () => chooseTraps(random));
};

test("a seed repeats its traps, and leaves none out", async (t) => {
  t.same(choices(7), choices(7));
  t.not(JSON.stringify(choices(7)), JSON.stringify(choices(8)));
  t.equal(new Set(choices(7).flat()).size, traps.length);
});

test("a trap that must be alone is", async (t) => {
  const together = choices(7).filter((chosen) => chosen.length > 1);
  t.ok(together.length > 0);
  t.notOk(together.some((chosen) => chosen.some(({ alone }) => alone === true)));
  t.ok(
    choices(7).every((chosen) => new Set(chosen).size === chosen.length),
    "none is set twice",
  );
});
