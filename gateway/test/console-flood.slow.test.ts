// needs: postgres
/** A client of the console that asks much. No server is needed. */
import t from "tap";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, wire } from "./lib/raw-client.ts";

const perMessage = 800;
const flood = wire.query("show config;".repeat(perMessage));

for (const transport of ["native", "net"]) {
  t.test(`${transport}: others have their turns, and answers that aren't read aren't made`, async (t) => {
    const gateway = await startTestGateway(
      { host: "127.0.0.1", port: 1 },
      { transport, admin: { users: ["watcher"] } },
    );
    t.teardown(() => gateway.close());
    const options = gateway.worker.options as { everywhere: typeof gateway.worker.options.everywhere };
    const { everywhere } = options;
    let asked = 0;
    options.everywhere = (words) => {
      asked++;
      return everywhere(words);
    };
    const login = () => RawClient.login(gateway.port, { user: "watcher", database: "quorate" });
    const [greedy, other] = [await login(), await login()];

    greedy.send(flood);
    const answers = greedy.until(1, 120_000);
    let others = 0;
    while (asked < perMessage) {
      await other.query("show version");
      others++;
    }
    t.ok(others > 10, `meanwhile another client got ${others} answers`);
    t.equal((await answers).filter(({ type }) => type === "C").length, perMessage, "it gets all of its own");

    greedy.socket.pause();
    const messages = 40;
    for (let each = 0; each < messages; each++) {
      greedy.send(flood);
    }
    const all = messages * perMessage;
    asked = 0;
    for (let before = -1; asked > before && asked < all;) {
      before = asked;
      for (let each = 0; each < 50; each++) {
        await other.query("show version");
      }
      asked -= 50;
    }
    t.ok(asked < all, `${asked} of ${all} were answered before it read`);
    const few = Math.ceil(asked / perMessage) + 1;
    greedy.socket.resume();
    const received = await greedy.until(few, 120_000);
    t.equal(received.filter(({ type }) => type === "C").length, few * perMessage, "it goes on when it reads");
    greedy.close();
    other.close();
  });
}
