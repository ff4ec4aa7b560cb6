// needs: postgres
import { sleep } from "@quorate/common";
import t from "tap";
import type { Server } from "../src/server.ts";
import { checkRoom, whileRoom } from "../src/stream/room.ts";

const gb = 2 ** 30;
const free = { n1: 50 * gb, n2: 20 * gb };
const target: Server = {
  name: "s2/app",
  isOurs: true,
  address: async () => ({}),
  disks: async () =>
    Object.entries(free).map(([node, freeBytes]) => ({ node, freeBytes, totalBytes: 100 * gb })),
};
const table = { target, bytes: 30 * gb, isDerived: false };

t.test("all tables must fit on every node of their target", async (t) => {
  await t.resolves(checkRoom([table]), "half of it may be dead space");
  await t.rejects(checkRoom([table, table]), { code: "no_room", message: /directory of n2/ });
  await t.resolves(checkRoom([{ ...table, bytes: 900 * gb, isDerived: true }]), "sums may be small");
});

t.test("a copy stops before the node would refuse the application's writes", async (t) => {
  const disks = async () => [{ node: "n1", totalBytes: 100 * gb, freeBytes: 20 * gb, minFreeBytes: 10 * gb }];
  const strict = { ...table, target: { ...target, disks } };
  await t.resolves(checkRoom([{ ...strict, bytes: 10 * gb }]));
  await t.rejects(checkRoom([strict]), { code: "no_room", message: /must stay free/ });
});

t.test("the disks are asked less often while they have much room", async (t) => {
  t.equal(await checkRoom([{ ...table, bytes: gb }]), 5_000);
  t.equal(await checkRoom([table]), 500);
});

t.test("a copy stops when a disk fills", async (t) => {
  const turn = new AbortController();
  t.teardown(() => turn.abort());
  const fills = async (): Promise<void> => {
    free.n1 = gb;
    await sleep(60_000, turn.signal);
  };
  await t.rejects(
    whileRoom(() => [{ ...table, bytes: 0 }], turn.signal, fills),
    { code: "no_room", message: /n1/ },
  );
});
