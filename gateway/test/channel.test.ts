/** The connection between a gateway process and its successor. */
import { once } from "node:events";
import { connect, createServer, type Socket } from "node:net";
import t from "tap";
import { Channel } from "../src/succession/channel.ts";

t.test("the last answer arrives, even if its reader writes before it reads on", async (t) => {
  const name = `\0quorate-channel-${process.pid}`;
  const server = createServer().listen(name);
  t.teardown(() => server.close());
  const slow = connect(name);
  const [accepted] = (await once(server, "connection")) as [Socket];
  const paused = Promise.withResolvers<void>();
  const closing = Promise.withResolvers<void>();

  const old: Channel = new Channel(accepted, async () => {
    void old.ask({ kind: "stop" });
    await paused.promise;
    setImmediate(() => {
      void old.close();
      closing.resolve();
    });
    return true;
  });
  const next = new Channel(slow, async () => {
    slow.pause();
    paused.resolve();
    await closing.promise;
    setImmediate(() => slow.resume());
  });

  t.equal(await next.ask({ kind: "serve", version: 1 }), true);
  await Promise.all([old.closed, next.closed]);
  t.equal(await next.ask({ kind: "stop" }), undefined, "then the other process is gone");
});
