// needs: nothing
import t from "tap";
import { lostByRestore } from "../src/import/definitions.ts";

t.test("an object that every restore loses is a difference, unlike other words", async (t) => {
  const old = { "index public.i": "1", "view public.v": "2", "rights on schema public": "3" };
  const restored = { "view public.v": "other words" };
  t.same(lostByRestore(Object.keys(old), { old, new: restored }, restored), ["index public.i"]);
});
