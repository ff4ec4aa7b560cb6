// needs: postgres, other-majors, kubernetes, alone
// timeout: 60 minutes
/** REST on a real Kubernetes. It needs root. */
import { request } from "node:https";
import { text } from "node:stream/consumers";
import { startKubernetes } from "@quorate/lab/kubernetes/kubernetes.ts";
import t from "tap";
import { install, Shop, small, until } from "./shop.ts";

const lab = await startKubernetes();
t.teardown(() => lab.stop());
await install(lab);

await t.test("it is switched on and off, and no gateway restarts", async (test) => {
  const shop = new Shop(lab, "served");
  await shop.apply("Cluster", small);
  await shop.ready();
  await shop.value("create table todos as select 42 as id");
  const pods = await shop.each("pods", ".metadata.uid");

  await shop.change({ rest: { roles: ["member"] } });
  const token = await until("a token", () => shop.quorate("rest", "token", "member").catch(() => undefined));
  await shop.value("grant select on todos to member");
  const { host: servername = "", "ca.crt": ca } = await shop.secret("app");
  const get = async (headers: Record<string, string>): Promise<string> => {
    const port = await lab.forward(`${servername}.cluster.local`, 3000);
    return new Promise((resolve) => {
      const options = { host: "127.0.0.1", port, path: "/todos", servername, ca, headers, agent: false };
      request({ ...options, signal: AbortSignal.timeout(5_000) }, (response) =>
        resolve(text(response).then((body) => `${response.statusCode} ${body}`)),
      )
        .on("error", ({ message }) => resolve(message))
        .end();
    });
  };
  const asMember = () => get({ authorization: `Bearer ${token.trim()}` });
  await until("the rows", async () => (await asMember()) === '200 [{"id":42}]');
  test.match(await get({}), /^401/);
  await test.rejects(shop.quorate("rest", "off"), /change spec.rest/);

  await shop.change({ rest: null });
  await until("REST to end", async () => !/^\d{3} /.test(await asMember()));
  test.same(await shop.each("pods", ".metadata.uid"), pods);
  await shop.remove();
});
