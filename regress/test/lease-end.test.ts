// needs: postgres
/** A lease of a minute stands in for a clock that has stood still: the signs of a pause end it all the same. */
import { rm } from "node:fs/promises";
import path from "node:path";
import { makePostgresTempDirectory } from "@quorate/common/os-user.ts";
import { freezeReceiver, majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import { setClock, wrongClocksEnvironment } from "@quorate/lab/servers/wrong-clocks.ts";
import { test } from "tap";

test("the lease ends at a sign of a pause, and a new heartbeat renews it", async (t) => {
  const directory = await makePostgresTempDirectory();
  t.teardown(() => rm(directory, { recursive: true }));
  setClock(directory, 0);
  Object.assign(process.env, await wrongClocksEnvironment(directory), {
    LAB_CLOCK: path.join(directory, "clock"),
  });
  const cluster = await threeNodes(t, majority, ["quorate.lease = 60s"]);
  const n1 = cluster.node("n1");
  const followers = [cluster.node("n2"), cluster.node("n3")];
  const client = await n1.connect();
  const read = (timeout: string) =>
    client.query(`set quorate.read_timeout = '${timeout}'; select count(*) from t`);

  const thaws = followers.map(freezeReceiver);
  await t.resolves(read("200ms"), "control: silence alone doesn't end it");
  setClock(directory, 2_000);
  await t.rejects(read("200ms"), { code: "QR003" }, "the time of day has jumped");
  for (const thaw of thaws) {
    thaw();
  }
  await t.resolves(read("20s"), "the followers confirm the leader again");

  await Promise.all(followers.map((follower) => follower.kill9()));
  await n1.untilStatus("has lost its followers", ({ followers }) => followers.length === 0);
  await t.rejects(read("200ms"), { code: "QR003" }, "the followers have left");
});
