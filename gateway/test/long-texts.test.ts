// needs: postgres
/** A long text costs linear work, and the longest ones aren't gathered at all. */
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { Inbox } from "../src/session/inbox.ts";
import { answerOf, extended, scene, told, wire } from "./lib/scene.ts";

const megabyte = 1024 * 1024;

t.test("a message that comes in pieces is copied less than three times", async (t) => {
  const [piece, total] = [Buffer.alloc(64 * 1024), 20 * megabyte];
  const copies = t.capture(Buffer.prototype, "copy", Buffer.prototype.copy);
  const inbox = new Inbox();
  while (inbox.length < total) {
    inbox.add(piece, 0, piece.length, inbox.length === 0 ? total : 0);
  }
  const copied = copies().reduce((sum, call) => sum + ("returned" in call ? Number(call.returned) : 0), 0);
  t.ok(copied >= total && copied < 3 * total, `${copied / total} times`);
});

t.test("long texts reach the server", async (t) => {
  const postgres = await startPostgres();
  t.teardown(() => postgres.stop());
  const { login, gateway } = await scene(t, postgres);
  const client = await login();
  const text = (size: number): string => `select length('${"x".repeat(size)}')`;
  for (const size of [2 * megabyte, 5 * megabyte]) {
    client.send(extended(text(size)), extended(text(size)));
    t.equal(told(await client.until(2)), "1 2 D C Z 1 2 D C Z");
  }
  const query = wire.query(text(5 * megabyte));
  const other = await login();
  other.send(query.subarray(0, megabyte));
  const isPassedOn = () => [...gateway.worker.clients.values()].some(({ input }) => input.inParts);
  await poll(isPassedOn, { what: "the beginning to be passed on", timeoutMs: 20_000 });
  other.send(query.subarray(megabyte));
  t.equal(answerOf(await other.until(1)), String(5 * megabyte));
});
