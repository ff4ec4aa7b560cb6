// needs: postgres
/**
 * Messages that arrive in pieces while something else happens to their connection: the rest of a message goes where
 * its beginning went, and a server connection that has had a beginning is nobody else's before the end.
 */
import { setTimeout as sleep } from "node:timers/promises";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { startup } from "@quorate/wire/build.ts";
import t from "tap";
import { Inbox } from "../src/session/inbox.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";
import { scene, told } from "./lib/scene.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
const parameters = { user: "postgres", database: "postgres" };

for (const transport of ["net", "native"]) {
  t.test(`${transport}: half of a CopyData behind a query`, async (t) => {
    const gateway = await startTestGateway(
      { host: "127.0.0.1", port: postgres.port },
      { pool: { size: 1 }, transport },
    );
    const first = await RawClient.login(gateway.port, parameters);
    const second = await RawClient.login(gateway.port, parameters);
    const data = wire.copyData("x".repeat(1000));
    first.send(wire.query("select 'first'"), data.subarray(0, 100));
    t.match(readable(await first.until(1)).join(), /first/);
    second.send(wire.query("select 'second'"));
    first.send(data.subarray(100), wire.query("select 'again'"));
    t.match(readable(await first.until(1)).join(), /again/);
    t.match(readable(await second.until(1)).join(), /second/);

    first.send(wire.query("select 'third'"), data.subarray(0, 100));
    t.match(readable(await first.until(1)).join(), /third/);
    first.close();
    t.match(readable(await second.query("select 'fourth'")).join(), /fourth/);
    second.close();
    await gateway.close();
  });

  t.test(`${transport}: an error while a Bind is on its way in pieces`, async (t) => {
    const gateway = await startTestGateway(
      { host: "127.0.0.1", port: postgres.port },
      { pool: { size: 1 }, transport },
    );
    const client = await RawClient.login(gateway.port, parameters);
    const bind = wire.bind("", "", ["y".repeat(300_000)]);
    client.send(wire.parse("", "select 1/0"), wire.bind("", ""), wire.execute(""), wire.flush());
    client.send(bind.subarray(0, 1000));
    await client.find("E");
    client.send(bind.subarray(1000), wire.sync());
    t.match(readable(await client.until(1)), [/^Z I$/]);
    t.match(readable(await client.query("select 'on'")).join(), /on/);
    client.close();
    await gateway.close();
  });
}

t.test("a request that comes together with the login, while a server has yet to be asked", async (t) => {
  const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port });
  const client = await RawClient.open(gateway.port);
  client.send(startup(Object.entries(parameters)), wire.query("select 'at once'"));
  t.match(readable(await client.until(2)).join(), /at once/);
  client.close();
  await gateway.close();
});

t.test("messages that only name something are as short as PostgreSQL wants them", async (t) => {
  const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port });
  t.teardown(() => gateway.close());
  const announce = async (type: string, length: number): Promise<string> => {
    const client = await RawClient.login(gateway.port, parameters);
    const head = Buffer.alloc(6);
    head.write(type);
    head.writeInt32BE(length, 1);
    client.send(head);
    // Whoever is listened to further is still there for its next byte.
    const answer = await Promise.race([client.until(1), sleep(200)]);
    client.close();
    return answer === undefined ? "the rest is awaited" : readable(answer).join();
  };
  for (const type of "CDEHSXcf") {
    t.match(await announce(type, 10_001), /08P01/, type);
  }
  for (const type of "DE") {
    t.equal(await announce(type, 10_000), "the rest is awaited");
  }
  t.match(await announce("F", 1_000_000_000), /08P01/);
  for (const type of "QPB") {
    t.equal(await announce(type, 60_000_000), "the rest is awaited", type);
  }
});

t.test("what is announced takes no room before it comes", async (t) => {
  const inbox = new Inbox();
  const head = Buffer.alloc(6);
  inbox.add(head, 0, head.length, 60_000_000);
  for (let round = 0; round < 3; round++) {
    inbox.add(Buffer.alloc(100_000, round), 0, 100_000, 0);
  }
  t.equal(inbox.length, 300_006);
  const taken = inbox.take();
  t.ok(taken.length < 1_000_000);
  t.equal(taken[250_006], 2);
});

t.test("a server is lost in the middle of a row", async (t) => {
  const change = (chunk: Buffer): Buffer => {
    const at = chunk.indexOf("~");
    if (at < 0) {
      return chunk;
    }
    const passage = proxy.passages.at(-1);
    passage?.up.pause();
    queueMicrotask(() => passage?.down.end());
    return chunk.subarray(0, at);
  };
  const { login, proxy } = await scene(t, postgres, { pool: { size: 1 } }, { change });
  const client = await login();
  const rows = (length: number) => client.query(`values ('whole'), (repeat(chr(126), ${length}))`);
  t.equal(told(await rows(1_000)), "T D E08007 Z", "the client has none of a short row");
  t.equal(told(await client.query("select 1")), "T D C Z");
  t.equal(told(await rows(100_000)), "T D", "no message can follow a part of a long row");
  t.ok(client.closed);
});
