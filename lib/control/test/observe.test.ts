// needs: time
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import { followerStatus, leaderStatus, statusOf } from "@quorate/lab/samples/statuses.ts";
import { type NodeStatus, type SidecarHandlers, startSidecarServer } from "@quorate/proto";
import { addManagement } from "@quorate/proto/management.ts";
import t from "tap";
import { isLeaderKnown, leaderNode, surveyShard, withoutWaking } from "../src/deployment/observe.ts";

t.test("a command waits for a silent node only if it may be the leader", async (t) => {
  t.ok(isLeaderKnown([leaderStatus("n1")], 3));
  t.ok(isLeaderKnown([statusOf("n2"), statusOf("n3")], 3), "nobody streams from it");
  t.notOk(isLeaderKnown([statusOf("n2"), followerStatus("n3", "n1")], 3), "one node does");
  t.notOk(isLeaderKnown([statusOf("n2")], 3), "too few have answered");
});

t.test("a leader whose sidecar is slow is asked again, while a follower hears it", async (t) => {
  const leaderOf = async (second: NodeStatus): Promise<string> => {
    let asked = 0;
    const atFirstSilent = async () => (asked++ === 0 ? new Promise<never>(() => {}) : leaderStatus("n1"));
    const nodes = await Promise.all(
      [atFirstSilent, async () => second].map(async (getStatus, at) => {
        const handlers = { getStatus } as Partial<SidecarHandlers> as SidecarHandlers;
        const server = await startSidecarServer({ host: "127.0.0.1", port: 0, onError: () => {} }, handlers);
        t.teardown(() => server.stop());
        return { id: `n${at + 1}`, zone: "a", host: "127.0.0.1", ports: { grpc: server.port } };
      }),
    );
    return (await leaderNode({ file: { cluster: "main", nodes } } as never)).id;
  };
  await Promise.all([
    t.resolveMatch(leaderOf(followerStatus("n2", "n1")), "n1"),
    t.rejects(leaderOf(statusOf("n2")), { code: "no_leader" }, "control: nobody hears it"),
  ]);
});

t.test("background work doesn't wake a suspended cluster", async (t) => {
  let status = statusOf("n1", { sleep: "suspended" });
  let tell = (_status: NodeStatus): void => {};
  const handlers = {
    getStatus: async () => status,
    watch: (_request, { send }) => {
      tell = send;
      tell(status);
    },
    control: async () => {
      status = leaderStatus("n1");
      tell(status);
      return { ok: true, status };
    },
  } as Partial<SidecarHandlers> as SidecarHandlers;
  const server = await startSidecarServer({ host: "127.0.0.1", port: 0, onError: () => {} }, handlers);
  t.teardown(() => server.stop());
  const nodes = [{ id: "n1", zone: "a", host: "127.0.0.1", ports: { grpc: server.port } }];
  const find = () => leaderNode({ file: { cluster: "main", nodes } } as never);
  await t.rejects(withoutWaking(find), { code: "no_leader" });
  await t.resolveMatch(find(), { id: "n1" }, "control: a command does");
});

t.test("status doesn't hide what a busy leader is slow to tell", async (t) => {
  const description = {
    cluster: "main",
    node: "n1",
    app: { user: "app", database: "app" },
    ports: { postgres: 5434, grpc: 5435, http: 5436 },
    run: "1",
    versions: { installed: "0.3.0", sidecar: "0.3.0", gateway: null, orchestrator: null, postgres: null },
    decisions: null,
    policies: [],
    warnings: [],
    record: emptyRecord,
  };
  const surveyAfter = async (silences: number) => {
    let asked = 0;
    const describe = async () => (asked++ < silences ? new Promise(() => {}) : description);
    const management = { handlers: { describe }, hasCertificates: false, asked: () => {} } as never;
    const server = await startSidecarServer(
      { host: "127.0.0.1", port: 0, onError: () => {}, more: (grpc) => addManagement(grpc, management) },
      {
        getStatus: async () => leaderStatus("n1"),
      } as Partial<SidecarHandlers> as SidecarHandlers,
    );
    t.teardown(() => server.stop());
    const nodes = [{ id: "n1", zone: "a", host: "127.0.0.1", ports: { grpc: server.port } }];
    return surveyShard({ file: { cluster: "main", nodes } } as never);
  };
  const [slow, hung] = await Promise.all([surveyAfter(1), surveyAfter(2)]);
  t.same([slow.described.map(({ node }) => node), slow.gaps], [["n1"], []]);
  t.match(hung.gaps, [/^INCOMPLETE: the leader n1 /]);
});
