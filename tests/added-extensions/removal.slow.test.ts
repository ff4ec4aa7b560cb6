// needs: postgres, other-majors
// timeout: 40 minutes
/** A removal and an update whose commands die. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { descendants, sendSignal } from "@quorate/common";
import { done, quorate, quorateBin, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";
import { ask } from "../lib/in-place.ts";
import { endedAt } from "../lib/interrupted.ts";
import { answers, writeTiny } from "../lib/tiny-extension.ts";

t.setTimeout(0);

await t.test("a resumed removal puts back an extension that has come into use", async (test) => {
  const cluster = await TestCluster.start(test, { nodes: 2 });
  await done(test, cluster, "extension", "add", writeTiny(test), "--preload", "tiny");
  const remove = ["extension", "remove", "tiny", "--dir", cluster.dir];
  const child = spawn(process.execPath, [quorateBin, ...remove]);
  const listen = (chunk: Buffer): void => {
    if (child.pid !== undefined && String(chunk).includes("the cluster has stored")) {
      // quorate.js runs the command in a process of its own.
      for (const { pid } of descendants(child.pid)) {
        sendSignal(pid, "SIGKILL");
      }
      child.kill("SIGKILL");
    }
  };
  child.stdout.on("data", listen);
  child.stderr.on("data", listen);
  await once(child, "close");
  await ask(cluster, "create extension tiny");
  test.match(await quorate(...remove), { code: 1, stderr: /tiny has come into use meanwhile, so it stays/ });
  test.match(await done(test, cluster, "extension", "list"), /tiny .* 2 of 2/);
  for (const id of cluster.ids) {
    test.ok(await answers(cluster, id, "select tiny_state()", 1), `${id} has it, preloaded`);
  }

  await test.test("an update that has died after storing its list is finished", async (sub) => {
    const update = ["extension", "update", writeTiny(sub, { version: 2 })];
    sub.equal(await endedAt(3, [...update, "--dir", cluster.dir]), "SIGKILL");
    sub.match(await done(sub, cluster, "extension", "list"), /Updating the extension tiny is unfinished/);
    sub.match(await done(sub, cluster, ...update), /updated tiny from 1 to 2/);
    for (const id of cluster.ids) {
      sub.ok(await answers(cluster, id, "select tiny_state()", 2), `${id} has the new library, preloaded`);
    }
  });
});
