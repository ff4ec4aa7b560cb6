import { setImmediate } from "node:timers/promises";
import t from "tap";
import { Departure } from "../../src/recovery/departure.ts";
import type { RemovalWatch } from "../../src/recovery/removal-watch.ts";
import type { SidecarNode } from "../../src/sidecar-node.ts";

/** Its marker changes only after a while, as a file does. */
function fakeNode(hold?: string) {
  const watch = {
    hold,
    leftFor: undefined as string | undefined,
    leave: async ({ leftFor }: { leftFor: string }) => {
      watch.leftFor = await setImmediate(leftFor);
    },
    restore: async () => {
      await setImmediate();
      watch.leftFor = await setImmediate(undefined);
    },
  };
  const node = { config: { node: { id: "n1" } }, data: { exists: () => false } } as unknown as SidecarNode;
  const departure = new Departure(() => node, watch as unknown as RemovalWatch);
  const take = (step: "look" | "hold" | "stop" | "undo", attempt: number, into = "a") =>
    departure.take({ step, into, attempt });
  return { watch, take };
}

t.test("a late request of a killed command doesn't start the node again", async (t) => {
  const { watch, take } = fakeNode();
  await take("hold", 2);
  await take("stop", 2);
  await t.rejects(take("hold", 1), /has ended/);
  await t.rejects(take("undo", 1), /has ended/);
  t.equal(watch.leftFor, "a");
  await take("undo", 2);
  await t.rejects(take("stop", 2), /has ended/);
  t.equal(watch.leftFor, undefined, "control: the current command can undo its steps");
});

t.test("an undo that is under way ends before the next command's stop", async (t) => {
  const { watch, take } = fakeNode();
  await take("stop", 1);
  await Promise.all([take("undo", 1), take("stop", 2)]);
  t.equal(watch.leftFor, "a");
});

t.test("a node stops for only one of two standbys", async (t) => {
  const { watch, take } = fakeNode();
  await Promise.all([take("stop", 1), t.rejects(take("stop", 1, "b"), /already given/)]);
  await t.rejects(take("undo", 9, "b"), /already given/);
  t.equal(watch.leftFor, "a");
});

t.test("a node that was removed from its cluster takes no part", async (t) => {
  await t.rejects(fakeNode("this machine was removed").take("stop", 1), /was removed/);
});
