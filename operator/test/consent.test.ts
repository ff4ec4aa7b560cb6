/** The operator empties no unlogged table unless the spec accepts that. */
import { cliErrors } from "@quorate/control/error-codes.ts";
import t from "tap";
import type { Action } from "../src/decide/facts.ts";
import { keepsGateways, leadersTogether } from "../src/decide/release.ts";
import { perform, withUnacceptedLoss } from "../src/shell/actions.ts";
import { type Database, failInOneLine } from "../src/shell/database.ts";
import type { Observation } from "../src/shell/observation.ts";
import type { OwnedObjects } from "../src/shell/owned-objects.ts";
import { World } from "./world.ts";

/** Returns what was done to a cluster whose operations fail with `code` unless they have consent. */
async function doneBy(
  action: Action,
  spec: object,
  code: "loss_not_accepted" | "refused",
): Promise<string[]> {
  const done: string[] = [];
  const look = { facts: { roster: { spec } }, nodePods: new Map([["n2", {}]]) };
  const owned = { api: { evict: async () => done.push("evict") } };
  const database = {
    perform: async ({ name, input }: { name: string; input: { acceptLoss?: boolean } }) =>
      input.acceptLoss === true ? done.push(name) : failInOneLine(cliErrors.error(code, "add --accept-loss")),
  };
  await perform(
    action,
    look as unknown as Observation,
    owned as unknown as OwnedObjects,
    database as unknown as Database,
  );
  return done;
}

t.test("a rolling restart and a switchover wait for spec.acceptLoss", async (t) => {
  const rolling: Action = { kind: "evict", node: "n2", isRolling: true };
  const switchover: Action = { kind: "operation", name: "switchover", input: {} };
  for (const action of [rolling, switchover]) {
    await t.rejects(doneBy(action, {}, "loss_not_accepted"), { message: "add spec.acceptLoss" });
  }
  t.same(await doneBy(rolling, { acceptLoss: true }, "loss_not_accepted"), ["evict"]);
  t.same(await doneBy(switchover, { acceptLoss: true }, "loss_not_accepted"), ["switchover"]);
  t.same(await doneBy(rolling, {}, "refused"), ["evict"], "no other refusal holds up a restart");
  t.same(
    await doneBy({ kind: "evict", node: "n2" }, {}, "loss_not_accepted"),
    ["evict"],
    "nor is a repair held up",
  );
});

t.test(
  "an upgrade of shards without followers keeps its old gateways until the loss is accepted",
  async (t) => {
    const refusing = {
      perform: async () => failInOneLine(cliErrors.error("loss_not_accepted", "add --accept-loss")),
    } as unknown as Database;
    const next = async (spec: object) => {
      const world = new World();
      world.happen(`given ${JSON.stringify({ shards: 2, nodes: 1, image: "0.4", ...spec })}`);
      world.change({ image: "new" });
      const look = { facts: { ...world.facts(), hasOutdatedGateway: true } } as unknown as Observation;
      const { facts } = await withUnacceptedLoss(look, refusing);
      return [keepsGateways(facts), ...leadersTogether(facts).map(({ text }) => text)];
    };
    t.match(await next({}), [true, /The upgrade waits: add spec.acceptLoss/]);
    t.match(await next({ acceptLoss: true }), [false, /when all gateways have the new image/]);
  },
);
