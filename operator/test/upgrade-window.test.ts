// needs: time
/** The reconciler, with Kubernetes and the sidecars faked, beside nodes of a release that is too old. */
import { createLogger, poll } from "@quorate/common";
import { newSecrets } from "@quorate/control/providers/machines/init.ts";
import { pictureOf } from "@quorate/control/status/cluster-status.ts";
import { statusOf } from "@quorate/lab/samples/statuses.ts";
import { type Test, test } from "tap";
import { labels, suffixes } from "../src/names.ts";
import { kept } from "../src/objects/common.ts";
import type { Roster } from "../src/roster.ts";
import type { Api } from "../src/shell/api.ts";
import type { ShardObservation } from "../src/shell/database.ts";
import { OwnedObjects, secretOf, type Texts } from "../src/shell/owned-objects.ts";
import { Reconciler } from "../src/shell/reconciler.ts";
import { World } from "./world.ts";

type Stored = { metadata: { name: string; labels?: object }; [field: string]: unknown };

const owner = { name: "shop", namespace: "default", uid: "1", image: "quorate:new" };

/** Runs the reconciler for two passes. `release` is undefined while no node has answered or failed. */
async function reconcile(t: Test, release: string | undefined) {
  const objects = new Map<string, Stored>();
  const find = (kind: string, _namespace: string, name: string) => objects.get(`${kind} ${name}`);
  const put = async (kind: string, object: Stored, options?: { dryRun?: boolean }): Promise<Stored> => {
    const stored = kind === "Service" ? { ...object, spec: { clusterIP: "127.0.0.1" } } : object;
    if (options?.dryRun !== true) {
      objects.set(`${kind} ${object.metadata.name}`, stored);
    }
    return stored;
  };
  let message = "";
  const api = {
    cached: find,
    get: async (...words: Parameters<typeof find>) => find(...words),
    allCached: () => [],
    list: async () => [],
    create: put,
    apply: put,
    patch: (kind: string, object: Stored, change: object) =>
      put(kind, { ...object, ...change, metadata: object.metadata }),
    putStatus: async (_kind: string, _object: Stored, status: { conditions: { message: string }[] }) => {
      message = status.conditions.map((each) => each.message).join("\n");
    },
    tell: () => undefined,
  };
  const { roster: empty } = new World();
  const nodes = [{ id: "n1", seat: 0, stage: "member", host: "127.0.0.1" }] as const;
  const roster: Roster = {
    ...empty,
    isOpen: true,
    shards: [{ name: "shop", stage: "joined", lastNumber: 1, nodes: [...nodes] }],
  };
  await put("Cluster", { metadata: owner, spec: roster.spec });
  await put("ConfigMap", {
    metadata: kept(owner, suffixes.roster),
    data: { "roster.json": JSON.stringify(roster) },
  } as Stored);
  await put("Secret", secretOf(kept(owner, suffixes.keys), (await newSecrets("shop")) as Texts) as Stored);

  const reconciler = new Reconciler(
    new OwnedObjects(api as unknown as Api, owner),
    createLogger({ name: "test", level: "silent" }),
  );
  t.teardown(() => reconciler.end());
  let passes = 0;
  reconciler.database.look = async () => {
    passes += 1;
    reconciler.wake();
    const status = release === undefined ? undefined : statusOf("n1", { sidecarVersion: release });
    const sight: ShardObservation = {
      picture: pictureOf("shop", [{ id: "n1", zone: "a", host: "127.0.0.1", port: 1, status }]),
      statuses: new Map(status && [["n1", status]]),
      descriptions: new Map(),
      writer: undefined,
      leader: undefined,
      lateLeader: undefined,
      isHeard: status !== undefined,
    };
    return new Map([["shop", sight]]);
  };
  await poll(() => passes > 1, { what: "a whole pass", timeoutMs: 60_000, seen: () => message });
  return {
    message,
    made: ["Pod", "Deployment"].filter((kind) =>
      [...objects.keys()].some((key) => key.startsWith(`${kind} `)),
    ),
  };
}

test("beside a node that is too old, nothing gets the new image, and the status names both ways", async (t) => {
  const { message, made } = await reconcile(t, "0.2.0");
  t.same(made, []);
  t.match(message, /Quorate 0\.2\.0 runs on n1.*install the operator of 0\.4/);
  t.match(message, `kubectl delete deployment,pod -l ${labels.cluster}=shop`);
});

test("the gateways don't get it before the nodes have been heard", async (t) => {
  t.same((await reconcile(t, undefined)).made, ["Pod"]);
});

test("control: beside the last release, pods and gateways get it", async (t) => {
  t.same((await reconcile(t, "0.4.0")).made, ["Pod", "Deployment"]);
});
