/** A node whose sidecar.json is where it can't write. */
import { test } from "tap";
import { type OperationParts, operationHandlers } from "../../src/cluster/operations.ts";

/** Parts that aren't given have no handlers. */
const withOtherParts = (given: Record<string | symbol, unknown>) =>
  new Proxy(given, { get: (parts, name) => parts[name] ?? { handlers: {} } }) as unknown as OperationParts;

test("a major upgrade is refused before it begins", async (t) => {
  const dir = t.testdir();
  const handlersFor = (file: string) =>
    operationHandlers(
      withOtherParts({
        file,
        config: { dir, node: { id: "n1" }, ports: {} },
        node: {},
        membership: { trust: { handlers: {} }, recovery: { handlers: {} }, leadership: { handlers: {} } },
        inPlace: { handlers: { inPlaceCheck: async () => ({}) } },
        twin: { begin: async () => undefined },
      }),
    );
  const { signal } = new AbortController();
  for (const name of ["beginTwin", "inPlaceCheck"] as const) {
    const ask = async (file: string) => handlersFor(file)[name]({} as never, signal);
    // Root may write everywhere, but not into a directory that is missing.
    await t.rejects(ask(`${dir}/closed/sidecar.json`), /can't write there/, name);
    await t.resolves(ask(`${dir}/sidecar.json`), name);
  }
});
