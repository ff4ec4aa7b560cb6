import { once } from "node:events";
import { Worker } from "node:worker_threads";
import { test } from "tap";
import { writeCheckedJson } from "../src/durable-file.ts";
import { PeerAddresses, usePeerAddresses } from "../src/peer-addresses.ts";
import { poll } from "../src/waiting.ts";

const failure = Object.assign(new Error("getaddrinfo EAI_AGAIN"), { code: "EAI_AGAIN" });

test("the last answer stands in for a resolver that fails or hangs, and a new one replaces it", async (t) => {
  let answer = (): Promise<string[]> => Promise.reject(failure);
  let [questions, changes] = [0, 0];
  const resolve = (): Promise<string[]> => {
    questions += 1;
    return answer();
  };
  const names = new PeerAddresses(resolve, () => changes++);
  await t.rejects(names.lookUp("n1.test"), failure, "nothing is known yet");
  answer = async () => ["10.0.0.1", "10.0.0.2"];
  t.same(await names.lookUp("n1.test"), ["10.0.0.1", "10.0.0.2"]);
  answer = async () => ["10.0.0.2", "10.0.0.1"];
  await names.lookUp("n1.test");
  t.equal(changes, 1, "another order is no change");

  const hanging = Promise.withResolvers<string[]>();
  [answer, questions] = [() => hanging.promise, 0];
  for (const found of await Promise.all([names.lookUp("n1.test"), names.lookUp("n1.test")])) {
    t.same(found, ["10.0.0.1", "10.0.0.2"]);
  }
  t.equal(questions, 1, "a question that hangs isn't repeated");
  hanging.reject(failure);
  await poll(() => names.troubleOf("n1.test") === "EAI_AGAIN", { what: "the failure", timeoutMs: 60_000 });
  t.same(await names.lookUp("n1.test"), ["10.0.0.1", "10.0.0.2"]);

  answer = async () => ["10.0.0.9"];
  const isNew = async (): Promise<boolean> => String(await names.lookUp("n1.test")) === "10.0.0.9";
  await poll(isNew, { what: "the new address", timeoutMs: 60_000 });
  t.equal(names.troubleOf("n1.test"), undefined);
  t.same(names.known, { "n1.test": ["10.0.0.9"] });
});

test("only addresses are taken from a file, and only for names", (t) => {
  const names = new PeerAddresses(
    () => Promise.reject(failure),
    () => undefined,
  );
  names.take({ a: ["10.0.0.1", "x sslmode=disable", 5], b: "10.0.0.2", "10.0.0.3": ["10.0.0.4"] });
  t.same(names.known, { a: ["10.0.0.1"] });
  t.end();
});

test("a thread is told what the main thread has read", async (t) => {
  const file = `${t.testdir()}/addresses.json`;
  await writeCheckedJson(file, { format: 1, addresses: { "n2.test": ["127.0.0.2"] } });
  usePeerAddresses(file);
  const code = `import(${JSON.stringify(import.meta.resolve("../src/peer-addresses.ts"))}).then((module) => {
    module.usePeerAddresses();
    setInterval(() => {
      const found = module.peerNames.lastOf("n2.test");
      if (found.length > 0) require("node:worker_threads").parentPort.postMessage(found);
    }, 10);
  })`;
  const thread = new Worker(code, { eval: true });
  t.teardown(() => thread.terminate());
  t.same(await once(thread, "message"), [["127.0.0.2"]]);
});
