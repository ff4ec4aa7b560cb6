// needs: postgres
/** What a server says of its end, or of an error, in its own language and at an odd moment. */

import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { message } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import t from "tap";
import type { Passage } from "./lib/proxy.ts";
import { answerOf, extended, scene, told, wire } from "./lib/scene.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());

/** Replaces the severity that people read by the one of a German server. */
function inGerman(chunk: Buffer): Buffer {
  const out: Buffer[] = [];
  let at = 0;
  while (chunk.length - at >= 5) {
    const next = at + chunk.readInt32BE(at + 1) + 1;
    const whole = chunk.subarray(at, next);
    const isError = whole[0] === be.error && whole.toString("latin1", 5, 12) === "SERROR\0";
    out.push(isError ? message(be.error, "SFEHLER\0", whole.subarray(12)) : whole);
    at = next;
  }
  return Buffer.concat([...out, chunk.subarray(at)]);
}

t.test("FEHLER is an error, not the end of the connection", async (t) => {
  const { login } = await scene(t, postgres, {}, { change: inGerman });
  const client = await login();
  client.send(extended("select 1/0"));
  t.match(told(await client.until(1)), /E22012 Z$/);
  t.equal(answerOf(await client.query("select 2")), "2");
});

t.test("idle_session_timeout ends a connection as a request comes: it is made again", async (t) => {
  const fields = "SFATAL\0VFATAL\0C57P05\0Mterminating connection due to idle-session timeout\0\0";
  const here = await scene(t, postgres);
  const client = await here.login();
  await client.query("select 1");
  for (const { down } of here.proxy.passages) {
    down.removeAllListeners("data");
    down.on("data", () => down.end(message(be.error, fields)));
  }
  t.equal(told(await client.query("select 2")), "T D C Z", "it hears nothing of it");
});

t.test("a view that writes isn't read twice when its answer is lost", async (t) => {
  await postgres.sql(`create table visits (n int); create table plain (n int); insert into plain values (7);
    create function log_visit() returns int volatile language sql as 'insert into visits values (1) returning n';
    create view visit as select log_visit() as x; create view nested as select * from visit`);
  let armed = false;
  const cut = (chunk: Buffer, { sent }: Passage): boolean => {
    // The gateway's own questions have such answers, too.
    const now = armed && /from (visit|nested|plain)\0/.test(sent.slice(-60)) && chunk.includes("SELECT 1\0");
    armed &&= !now;
    return now;
  };
  const { login } = await scene(t, postgres, {}, { cut });
  const client = await login();
  await client.query("select 1");
  for (const [text, answer] of [
    ["select * from visit", "E08007"],
    ["select * from nested", "E08007"],
    ["select * from plain", "7"],
  ] as const) {
    armed = true;
    t.equal(answerOf(await client.query(text)), answer, text);
    t.notOk(armed, "the answer was lost");
    armed = true;
    client.send(extended(text));
    t.equal(answerOf(await client.until(1)), answer, text);
  }
  t.equal(await postgres.sql("select count(*) from visits"), "4");
});

t.test(
  "a connection that is newer than the first loss is a second server, whatever is lost in between",
  async (t) => {
    // Else the gateway's own questions may open a third connection before the first loss.
    const { login, proxy } = await scene(t, postgres, { pool: { size: 2 } });
    const [client, other] = [await login(), await login()];
    for (const text of ["begin; select 1", "commit"]) {
      await client.query(text);
      await other.query(text);
    }
    const lost = new Set<Passage>();
    const serving = () =>
      poll(() => [...proxy.passages].find((each) => !lost.has(each) && each.sent.includes("poison")), {
        what: "the request",
        timeoutMs: 30_000,
      });
    const lose = (passage: Passage): void => {
      lost.add(passage);
      passage.lose();
    };
    client.send(wire.query("select pg_sleep(20), 'poison'"));
    lose(await serving());
    const old = await serving();
    await other.query("select 'on a new connection'");
    lose(old);
    lose(await serving());
    t.equal(answerOf(await client.until(1)), "E57P02");
  },
);
