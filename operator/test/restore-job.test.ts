import t from "tap";
import type { JobStatus } from "../src/decide/report.ts";
import { backupPrint } from "../src/roster.ts";
import { Jobs } from "../src/shell/jobs.ts";
import { clusterSpecSchema } from "../src/spec.ts";
import { World } from "./world.ts";

t.test("a Restore that fails gives advice that works on Kubernetes", async (t) => {
  const spec = clusterSpecSchema.parse({ storage: { size: "1Gi" }, backup: { claim: "backups" } });
  const roster = { ...new World().roster, spec };
  const data = { "roster.json": JSON.stringify({ ...roster, done: { backup: backupPrint(roster) } }) };
  const job = { metadata: { namespace: "a", name: "undo" }, spec: { cluster: "shop", into: "copy" } };
  const { promise, resolve, reject } = Promise.withResolvers<JobStatus>();
  const api = {
    allCached: (kind: string) => (kind === "Restore" ? [job] : []),
    cached: () => ({ status: { leader: "n1" } }),
    get: async (kind: string, _: string, name: string) =>
      kind === "Restore" ? job : name.startsWith("shop") ? { data } : undefined,
    putStatus: async (_: string, __: unknown, status: JobStatus) => resolve(status),
    tell: () => undefined,
  };
  const perform = () => Promise.reject(new Error("restore only what is archived, with --from-backup"));
  const log = { warn: (_: unknown, message: string) => reject(new Error(message)) };
  new Jobs(api as never, () => ({ perform }) as never, log as never).look();
  t.same(await promise, {
    phase: "Failed",
    message: "restore only what is archived, with spec.restore of a new Cluster",
  });
});
