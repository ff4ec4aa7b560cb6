// needs: postgres
/** What a sidecar does with data that goes and comes, that is put aside and wanted back; over fake programs. */
import { once } from "node:events";
import {
  chmodSync,
  existsSync,
  mkdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { poll, writeCheckedJson } from "@quorate/common";
import { coordinatorId, nodeId, term } from "@quorate/consensus";
import { SidecarUnderTest } from "@quorate/lab/sidecars/harness.ts";
import type { NodeStatus } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import t, { type Test } from "tap";

const o1 = coordinatorId("o1");
const peer = { leader: nodeId("n2"), host: "127.0.0.1", port: 5_999, member: true };

async function bootstrapped(test: Test): Promise<{ sidecar: SidecarUnderTest; life: string }> {
  const sidecar = await SidecarUnderTest.make(test);
  await sidecar.start();
  const { incarnation } = await sidecar.bootstrap();
  await sidecar.client.recruit({ term: term(2), coordinator: o1, reason: "first" });
  return { sidecar, life: incarnation ?? "" };
}

/** A leader that has no quorum: copies from it never end. */
const blocked = { ...peer, port: 2 };

const runs = ({ postgres }: NodeStatus): boolean => postgres === "running";

t.test(
  "a volume that is away for a while: no new life begins, and the old one is back with it",
  async (t) => {
    const { sidecar, life } = await bootstrapped(t);
    const { pid } = await sidecar.client.getStatus();
    renameSync(sidecar.data, `${sidecar.data}.away`);
    process.kill(pid ?? 0, "SIGKILL");
    t.match(await sidecar.until("absent", ({ postgres }) => postgres === "absent"), { incarnation: null });
    const ended = once(sidecar.process, "exit");
    renameSync(`${sidecar.data}.away`, sidecar.data);
    t.same(await ended, [1, null], "it begins anew with what is there: its service manager starts it");
    await sidecar.start();
    t.match(await sidecar.until("running", runs), { incarnation: life, promisedTerm: 2 });
  },
);

t.test(
  "what was put aside is shown, can be had back, and is removed only when that is asked for",
  async (t) => {
    const { sidecar, life } = await bootstrapped(t);
    const { pid } = await sidecar.client.getStatus();
    sidecar.writeData("fake-broken", "");
    process.kill(pid ?? 0, "SIGKILL");
    await sidecar.until("failed", ({ postgres }) => postgres === "failed");
    const discard = (ofTerm: number, incarnation: string) =>
      sidecar.client.control({ action: "discard", term: term(ofTerm), incarnation });
    t.match(await discard(1, life), { refusal: { code: "stale_term" } }, "for a leader that was replaced");
    t.match(await discard(2, "another"), { refusal: { code: "other_life" } }, "about other data");
    await poll(async () => (await discard(2, life)).ok, {
      what: "a moment between two starts",
      timeoutMs: 30_000,
    });
    const { aside } = await sidecar.until("the size of it", (status) => status.aside.length > 0);
    t.match(aside, [{ directory: "data.lost", incarnation: life }]);
    t.ok((aside[0]?.bytes ?? 0) > 0);

    await sidecar.client.follow({ term: term(3), coordinator: o1, ...peer });
    const copy = await sidecar.until("following", ({ state }) => state === "follower");
    t.not(copy.incarnation, life);
    rmSync(join(sidecar.root, "data.lost", "fake-broken"));
    t.match(await sidecar.client.control({ action: "put_back" }), { ok: true });
    const back = await sidecar.until("the old data", (status) => runs(status) && status.incarnation === life);
    t.equal(back.promisedTerm, 3, "the promise is the node's, whatever its data");
    const kept = await sidecar.until("the copy aside", (s) => s.aside[0]?.incarnation === copy.incarnation);
    t.equal(kept.aside.length, 1);
    const copyAside = join(sidecar.root, kept.aside[0]?.directory ?? "");
    const locked = join(copyAside, "locked");
    mkdirSync(locked);
    writeFileSync(join(locked, "file"), "");
    chmodSync(locked, 0o555);
    const refusal = await sidecar.client.control({ action: "clear" }).catch((error: unknown) => error);
    t.match(refusal, {
      refusal: { message: /may not delete the files in \S+locked, so nothing was removed/ },
    });
    t.ok(existsSync(join(copyAside, "PG_VERSION")), "no half of the directory is removed");
    chmodSync(locked, 0o777);
    await sidecar.client.control({ action: "clear" });
    await sidecar.until("nothing aside", (status) => status.aside.length === 0);
    t.notOk(existsSync(copyAside));
  },
);

t.test("a node that was left says so in its status", async (t) => {
  const { sidecar } = await bootstrapped(t);
  const take = (step: "stop" | "undo") =>
    manage(`127.0.0.1:${sidecar.ports.grpc}`, "leave", { step, into: "m4:/stock", attempt: 1 });
  t.equal((await sidecar.client.getStatus()).leftFor, undefined);
  await take("stop");
  t.equal((await sidecar.client.getStatus()).leftFor, "m4:/stock");
  await take("undo");
  t.equal((await sidecar.client.getStatus()).leftFor, undefined);
});

t.test("an operator lets a copy count for the life that the ruleset names", async (t) => {
  const sidecar = await SidecarUnderTest.make(t);
  await sidecar.start();
  await sidecar.client.follow({ term: term(3), coordinator: o1, ...peer });
  const { incarnation } = await sidecar.until("following", ({ state }) => state === "follower");
  const asked = { action: "accept", incarnation: incarnation ?? "", counts: "Zy3-x_9k" } as const;
  t.match(await sidecar.client.control({ ...asked, incarnation: "another" }), { ok: false });
  t.match(await sidecar.client.control(asked), { ok: true });
  await sidecar.until("running", (status) => runs(status) && status.incarnation === asked.counts);
  await sidecar.end("SIGTERM");
  await sidecar.start();
  t.equal((await sidecar.client.getStatus()).incarnation, asked.counts, "also when it starts again");
});

t.test("the disk whose life a copy has taken over doesn't count when it is back", async (t) => {
  const { sidecar, life } = await bootstrapped(t);
  const { pid } = await sidecar.client.getStatus();
  renameSync(sidecar.data, `${sidecar.data}.away`);
  process.kill(pid ?? 0, "SIGKILL");
  await sidecar.until("absent", ({ postgres }) => postgres === "absent");
  await sidecar.client.follow({ term: term(3), coordinator: o1, ...peer });
  await sidecar.until("following", ({ state }) => state === "follower");
  t.match(await sidecar.client.control({ action: "accept", counts: life }), { ok: true });
  await sidecar.until("the copy to count", (status) => runs(status) && status.incarnation === life);
  await sidecar.end("SIGTERM");
  renameSync(sidecar.data, `${sidecar.data}.copy`);
  renameSync(`${sidecar.data}.away`, sidecar.data);
  await sidecar.start();
  t.not((await sidecar.until("running", runs)).incarnation, life);
});

t.test("a promise that can't be written is told, and written as soon as that is possible", async (t) => {
  const { sidecar } = await bootstrapped(t);
  const state = join(sidecar.root, "state");
  renameSync(state, `${state}.away`);
  const request = { term: term(7), coordinator: o1, reason: "" };
  t.match(await sidecar.client.recruit(request), { refusal: { code: "persist_failed" } });
  t.equal((await sidecar.client.getStatus()).promisedTerm, 7, "it is obeyed, so it is told");
  for (let i = 0; i < 4; i++) {
    await sidecar.client.recruit(request);
  }
  const failures = (): number[] =>
    [...sidecar.output.matchAll(/"time":"([^"]+)".*could not write the promise/g)].map(([, time]) =>
      Date.parse(time ?? ""),
    );
  const before = failures().length;
  await poll(() => failures().length >= before + 4, { what: "it to be tried again", timeoutMs: 30_000 });
  const [first = 0, , , last = 0] = failures().slice(before);
  t.ok(last - first > 1_000, "twice a second, however many asked");
  renameSync(`${state}.away`, state);
  const written = () => JSON.parse(readFileSync(join(state, "promise.json"), "utf8")).data.term === 7;
  await poll(written, { what: "the promise on disk", timeoutMs: 30_000 });
  await sidecar.end("SIGKILL");
  await sidecar.start();
  t.equal((await sidecar.client.getStatus()).promisedTerm, 7);
});

t.test("data that is back while a copy is being made is worth more, however far that is", async (t) => {
  const { sidecar, life } = await bootstrapped(t);
  const { pid } = await sidecar.client.getStatus();
  renameSync(sidecar.data, `${sidecar.data}.away`);
  process.kill(pid ?? 0, "SIGKILL");
  await sidecar.until("absent", ({ postgres }) => postgres === "absent");
  t.match(await sidecar.client.follow({ term: term(3), coordinator: o1, ...blocked }), { done: "cloning" });
  const ended = once(sidecar.process, "exit");
  renameSync(`${sidecar.data}.away`, sidecar.data);
  t.same(await ended, [1, null]);
  await sidecar.start();
  t.match(await sidecar.until("running", runs), { incarnation: life, promisedTerm: 3 });
});

t.test("what was put aside can be had back while a copy is being made", async (t) => {
  const { sidecar, life } = await bootstrapped(t);
  await sidecar.client.control({ action: "stop" });
  await sidecar.end("SIGTERM");
  renameSync(sidecar.data, `${sidecar.data}.lost`);
  await sidecar.start();
  await sidecar.client.follow({ term: term(3), coordinator: o1, ...blocked });
  await sidecar.until("copying", ({ postgres }) => postgres === "cloning");
  t.match(await sidecar.client.control({ action: "put_back" }), { ok: true });
  t.match(await sidecar.until("the old data", ({ postgres }) => postgres === "stopped"), {
    incarnation: life,
  });
});

t.test("data that took the place of other data is not taken for that", async (t) => {
  const { sidecar, life } = await bootstrapped(t);
  await sidecar.client.control({ action: "stop" });
  const file = join(sidecar.data, "quorate.life");
  const { data } = JSON.parse(readFileSync(file, "utf8"));
  await writeCheckedJson(file, { ...data, incarnation: "of-another-disk" }, { owner: statSync(file) });
  await sidecar.client.control({ action: "start" });
  const { incarnation } = await sidecar.until("running", runs);
  t.not(incarnation, life);
  t.equal(incarnation, "of-another-disk");
});

t.test("that a copy counts is written as soon as that is possible", async (t) => {
  const sidecar = await SidecarUnderTest.make(t);
  await sidecar.start();
  await sidecar.client.follow({ term: term(3), coordinator: o1, ...peer });
  const { incarnation } = await sidecar.until("following", ({ state }) => state === "follower");
  const file = join(sidecar.data, "quorate.life");
  rmSync(file);
  mkdirSync(join(file, "in the way"), { recursive: true });
  const cohort = [{ id: "n1", zone: "a", region: "local", incarnation }];
  const text = JSON.stringify({ version: 2, name: "majority", cohort, leaders: { n1: "n1" } });
  await sidecar.client.recruit({ term: term(4), coordinator: o1, reason: "" });
  const elect = { term: term(4), coordinator: o1, rule: "n1", joint: [], ruleset: { version: 2, text } };
  t.match(await sidecar.client.elect(elect), { ok: true });
  await poll(() => /could not write that this life counts/.test(sidecar.output), {
    what: "it to fail",
    timeoutMs: 30_000,
  });
  rmSync(file, { recursive: true });
  const written = () => existsSync(file) && JSON.parse(readFileSync(file, "utf8")).data.admitted === true;
  t.ok(await poll(written, { what: "the life on disk", timeoutMs: 10_000 }));
});

t.test("where the promises are lost, the message leads to no loss of data", async (t) => {
  const { sidecar, life } = await bootstrapped(t);
  await sidecar.end("SIGTERM");
  rmSync(join(sidecar.root, "state", "promise.json"));
  t.same(await once(sidecar.spawn(), "close"), [2, null]);
  t.match(sidecar.output, /rename the node's directory data\/ to data\.lost\/\. Never remove that directory/);
  renameSync(sidecar.data, `${sidecar.data}.lost`);
  await sidecar.start();
  await sidecar.until("absent", ({ postgres }) => postgres === "absent");
  t.match(await sidecar.client.control({ action: "put_back" }), { ok: true });
  const { incarnation } = await sidecar.until("running", runs);
  t.not(incarnation, life, "it has forgotten what it promised: an operator must accept it");
  t.match(await sidecar.client.control({ action: "accept", counts: life }), { ok: true });
  await sidecar.until("the life that counts", (status) => runs(status) && status.incarnation === life);
});

t.test("a node that was stopped for the sake of a new disk can be started", async (t) => {
  const { sidecar } = await bootstrapped(t);
  await sidecar.client.control({ action: "stop" });
  await sidecar.end("SIGTERM");
  rmSync(sidecar.data, { recursive: true });
  await sidecar.start();
  t.match(await sidecar.client.getStatus(), { postgres: "absent", operatorStopped: true });
  t.match(await sidecar.client.control({ action: "start" }), { ok: true });
  t.match(await sidecar.client.getStatus(), { postgres: "absent", operatorStopped: false });
});
