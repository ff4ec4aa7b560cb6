/** What a cloud needs of the objects: IPv6, identities, variables, the autoscaler, and buckets of each kind. */
import t from "tap";
import { bucketPart, secondPart, whyNotBucket } from "../src/buckets.ts";
import { whyNotRestoreSecret, whyRefused } from "../src/decide/accept.ts";
import { problemOf } from "../src/decide/sights.ts";
import { addressFiles } from "../src/objects/gateways.ts";
import { hostOf, nodePod, nodeService } from "../src/objects/nodes.ts";
import type { Roster, Shard } from "../src/roster.ts";
import { clusterSpecSchema } from "../src/spec.ts";

const owner = { name: "shop", namespace: "default", uid: "u", image: "i" };
const specWith = (more: object) =>
  clusterSpecSchema.parse({ storage: { size: "1Gi" }, noBackup: true, ...more });

function made(more: object, host = "10.0.0.1", stage: Shard["stage"] = "joined") {
  const node = { id: "n1", seat: 0, stage: "member", host } as const;
  const shard: Shard = { name: "shop", stage, lastNumber: 1, nodes: [node] };
  const roster: Roster = {
    spec: specWith(more),
    zones: [],
    major: 18,
    lastShard: 0,
    shards: [shard],
    isOpen: true,
    settingNames: [],
    done: {},
  };
  return {
    node,
    pod: nodePod(owner, roster, shard, node),
    gateway: JSON.parse(addressFiles(owner, roster).data?.["gateway.json"] ?? ""),
  };
}

t.test(
  "on IPv6, nodes have their Service's address, and gateways listen where the kubelet asks",
  async (t) => {
    const host = hostOf({ spec: { clusterIP: "fd00:10:96::a" } });
    const { node, gateway } = made({}, host);
    t.equal(nodeService(owner, node).spec?.clusterIP, "fd00:10:96::a");
    t.same(
      [gateway.listen.host, gateway.metrics.host, made({}).gateway.listen.host],
      ["::", "::", "0.0.0.0"],
    );
  },
);

t.test("service account, variables and the autoscaler", async (t) => {
  const env = [
    { name: "OTEL_EXPORTER_OTLP_HEADERS", valueFrom: { secretKeyRef: { name: "s", key: "k" } } },
    { name: "QUORATE_NODE_CORES", value: "3" },
  ];
  const { spec, metadata } = made({ pods: { serviceAccountName: "backups", env } }).pod;
  t.match(spec, { serviceAccountName: "backups", automountServiceAccountToken: false });
  t.same(
    spec?.containers[0]?.env?.filter(({ name }) => /OTEL|CORES/.test(name)),
    env,
  );
  const evicts = "cluster-autoscaler.kubernetes.io/safe-to-evict";
  t.same(
    [metadata, made({}, "10.0.0.1", "founding").pod.metadata].map((each) => each?.annotations?.[evicts]),
    ["true", "false"],
  );
  t.match(
    whyRefused(specWith({ pods: { env: [{ name: "QUORATE_POD" }] } }), ["a"], undefined),
    /QUORATE_POD can't be set/,
  );
  t.equal(whyRefused(specWith({ pods: { env } }), ["a"], undefined), undefined);
  const killed = {
    name: "q",
    image: "i",
    imageID: "",
    ready: false,
    restartCount: 1,
    lastState: { terminated: { exitCode: 137, reason: "OOMKilled", message: "a log line" } },
  };
  t.match(problemOf({ status: { containerStatuses: [killed] } }), /lack of memory/);
});

t.test("buckets", async (t) => {
  const key = JSON.stringify({ client_email: "e", private_key: "k", token_uri: "u" });
  t.same(
    bucketPart("gs://b", { GOOGLE_APPLICATION_CREDENTIALS: "/nonexistent" }).secrets,
    {},
    "no file of the operator's is read",
  );
  const second = { url: "gs://b/p", secret: "far" };
  t.match(secondPart(second, { "gcs.json": key, "ca.crt": "PEM" }), {
    second: { repository: { type: "gcs", keyFile: "secrets/second.key", caFile: "second-ca.pem" } },
    secrets: { secondKey: key, secondAuthority: "PEM" },
  });
  t.match(
    whyNotBucket("backup.second", "gs://b", { "key.json": key }),
    /^backup\.second\.secret: it needs gcs\.json/,
  );
  const { pod } = made({ backup: { url: "s3://b?region=eu-west-1", second } });
  t.ok(pod.spec?.volumes?.some(({ secret }) => secret?.secretName === "far"));
});

t.test("a secret from before the first shard restores all shards, once home is named", async (t) => {
  const why = (restore: object) =>
    whyNotRestoreSecret(specWith({ shards: 2, restore: { secret: "s", ...restore } }), ["backup.json"]);
  t.equal(why({ home: "shop" }), undefined);
  t.match(why({}), /must have s1\.json/);
});
