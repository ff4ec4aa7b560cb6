/** When the leader opens the databases after a takeover. */
import t from "tap";
import { mayOpen } from "../../src/cluster/opening.ts";

t.test("all nodes open them at once, two after a while, and one never", async (t) => {
  t.ok(mayOpen(3, 3, 0));
  t.notOk(mayOpen(2, 3, 1_000));
  t.ok(mayOpen(2, 3, 31_000));
  t.notOk(mayOpen(1, 3, Number.POSITIVE_INFINITY));
});
