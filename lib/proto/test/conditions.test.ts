/** A failure's condition reaches the caller, whatever its message says. */
import { Server, ServerCredentials } from "@grpc/grpc-js";
import { type Condition, conditionOf, QuorateError, withCondition } from "@quorate/common";
import { type Test, test } from "tap";
import { connectSidecar, type SidecarHandlers, startSidecarServer } from "../src/index.ts";
import { addManagement, manage, type OperationHandlers } from "../src/management.ts";

async function listen(t: Test, server: Server): Promise<string> {
  t.teardown(() => server.forceShutdown());
  const port = await new Promise<number>((resolve, reject) =>
    server.bindAsync("127.0.0.1:0", ServerCredentials.createInsecure(), (error, bound) =>
      error === null ? resolve(bound) : reject(error),
    ),
  );
  return `127.0.0.1:${port}`;
}

const conditionAt = (address: string, operation = "record"): Promise<Condition | "answered" | undefined> =>
  manage(address, operation as "record", {}).then(() => "answered", conditionOf);

test("a node of this release sends the condition, and its message doesn't count", async (t) => {
  let thrown = new QuorateError("operation_refused", "other words", withCondition("concurrent_change"));
  const server = new Server();
  addManagement(server, {
    handlers: { record: () => Promise.reject(thrown) } as unknown as OperationHandlers,
    openSocket: () => {
      throw new Error("this test opens no tunnel");
    },
    hasCertificates: false,
    asked: () => {},
  });
  const address = await listen(t, server);
  t.equal(await conditionAt(address), "concurrent_change");
  t.equal(await conditionAt(address, "ofLaterRelease"), "unknown_operation");
  thrown = new QuorateError("operation_refused", "somebody else has changed it");
  t.equal(await conditionAt(address), undefined);
});

test("a call that is refused, or finds nobody", async (t) => {
  const options = { host: "127.0.0.1", port: 0, token: () => "secret", onError: () => undefined };
  const server = await startSidecarServer(options, {} as SidecarHandlers);
  const address = `127.0.0.1:${server.port}`;
  const client = connectSidecar(address);
  t.teardown(() => client.close());
  t.equal(await client.events({ limit: 1 }).catch(conditionOf), "wrong_token");
  await server.stop();
  t.equal(await conditionAt(address), "unreachable");
});
