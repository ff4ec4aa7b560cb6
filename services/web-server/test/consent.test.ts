/** The page's checkbox reaches the operation and the audit trail. */
import t from "tap";
import { callOf, requestSchema, wordsOf } from "../src/actions.ts";

t.test("an action accepts a loss only if the box is ticked", async (t) => {
  for (const chosen of [
    { verb: "switchover", node: "n2" },
    { verb: "restart" },
    { verb: "remove", node: "n1" },
    { verb: "policy", policy: "majority" },
  ]) {
    const actionWith = (more: object) =>
      requestSchema.parse({ action: { shard: "main", ...chosen, ...more } }).action;
    const ticked = actionWith({ acceptLoss: "on" });
    t.has(callOf(ticked, false).input, { acceptLoss: true }, chosen.verb);
    t.equal(wordsOf(ticked).at(-1), "--accept-loss");
    t.notOk("acceptLoss" in callOf(actionWith({}), false).input);
  }
});
