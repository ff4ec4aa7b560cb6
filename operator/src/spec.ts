/**
 * What users write: Cluster, Backup and Restore. The definitions for the API server are made from these schemas. A Cluster
 * extends the sections that it shares with the file of `quorate apply`, and has stricter names, from which objects get theirs.
 */
import { delaySecondsSchema, prioritiesSchema, returnAfterSchema } from "@quorate/config/leadership.ts";
import { majors } from "@quorate/config/majors.ts";
import * as declared from "@quorate/control/declared/schema.ts";
import { z } from "zod";

/** Checked by the API server, so that `kubectl apply` refuses. */
const rules = (...all: [rule: string, message: string][]) => ({
  "x-kubernetes-validations": all.map(([rule, message]) => ({ rule, message })),
});
const fixed = rules(["self == oldSelf", "can't be changed: make a new one"]);

const objectName = z
  .string()
  .regex(/^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$/)
  .max(253);
export const clusterName = z
  .string()
  .regex(/^[a-z]([a-z0-9-]*[a-z0-9])?$/)
  .max(40);
const sqlName = z
  .string()
  .regex(/^[a-z]([a-z0-9_]*[a-z0-9])?$/)
  .max(63);
const size = z
  .string()
  .regex(/^[1-9][0-9]*[MGT]i$/)
  .max(12);
const sameLocale: [string, string] = [
  "has(self.locale) == has(oldSelf.locale) && (!has(self.locale) || self.locale == oldSelf.locale)",
  "the locale is only set at first: import into a new database",
];
const texts = z.record(z.string(), z.string());
const { anything } = declared;

const pods = z.object({
  resources: anything.optional(),
  nodeSelector: texts.optional(),
  tolerations: z.array(anything).optional(),
  priorityClassName: objectName.optional(),
  serviceAccountName: objectName
    .optional()
    .describe("For an identity in the cloud. Its token for the API server isn't mounted."),
  env: z
    .array(anything)
    .max(100)
    .optional()
    .describe("More variables, as in a container: name, and value or valueFrom."),
  annotations: texts.optional(),
  labels: texts.optional(),
});

const storage = z
  .object({
    size: size.describe("Of each node's volume, like 10Gi. Volumes never shrink."),
    maxSize: size.optional().describe("Volumes that are 80 % full grow by half, up to this size."),
    className: objectName.optional().describe("If it changes, each node is replaced by a new copy."),
  })
  .meta(
    rules([
      "!has(self.maxSize) || !quantity(self.maxSize).isLessThan(quantity(self.size))",
      "maxSize must be at least size",
    ]),
  );

const bucketUrl = z
  .string()
  .regex(/^(s3|gs|azure):\/\/[a-z0-9][a-z0-9._-]*([/?]\S*)?$/)
  .describe("s3://bucket/path?region=eu-west-1, gs://bucket/path or azure://account/container/path");
const bucketSecret = objectName
  .optional()
  .describe(
    "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, gcs.json, or AZURE_STORAGE_KEY; if needed AWS_REGION, AWS_ENDPOINT_URL, ca.crt. Default: the pod's identity.",
  );

// The order of these fields is part of the pods' prints.
const backup = z
  .object({
    url: bucketUrl.optional(),
    secret: bucketSecret,
    second: z
      .object({ url: bucketUrl, secret: bucketSecret, retention: anything.optional() })
      .optional()
      .describe("Another bucket, which gets all WAL and backups of its own."),
    claim: objectName.optional().describe("Instead of a bucket: a ReadWriteMany volume."),
    restoreTestSize: size
      .optional()
      .describe("Each node gets a second volume of this size for restore tests."),
    settings: declared.backup.shape.settings,
  })
  .meta(rules(["has(self.url) != has(self.claim)", "name either url or claim"]));

const gateways = z
  .object({
    replicas: z.int().min(1).max(1_000).default(2),
    maxReplicas: z.int().min(1).max(1_000).optional().describe("Scale up to this, by the use of processors."),
    cpuPercent: z
      .int()
      .min(1)
      .max(1_000)
      .default(200)
      .describe("The autoscaler's aim, in percent of a gateway's request for cpu (250m by default)."),
    lingerSeconds: z
      .int()
      .min(0)
      .max(86_400)
      .default(30)
      .describe("A gateway that must stop gets no new clients, and serves its present ones for so long."),
    serviceType: z.enum(["ClusterIP", "NodePort", "LoadBalancer"]).default("ClusterIP"),
    serviceAnnotations: texts.optional(),
    ...declared.gateways.shape,
    pods: pods.optional(),
  })
  .meta(
    rules([
      "!has(self.maxReplicas) || self.maxReplicas >= self.replicas",
      "maxReplicas must be at least replicas",
    ]),
  );

const tls = z
  .object({
    required: z.boolean().default(true).describe("Gateways refuse clients without TLS."),
    names: z
      .array(objectName)
      .max(50)
      .optional()
      .describe(
        "More names for the gateways' certificate. With issuerRef: all its names, so include NAME.NAMESPACE.svc.",
      ),
    secret: objectName.optional().describe("Your own certificate for clients: tls.crt and tls.key."),
    issuerRef: z
      .object({ name: objectName, kind: z.string().optional(), group: z.string().optional() })
      .optional()
      .describe("Get the certificate for clients from this issuer of cert-manager."),
  })
  .meta(rules(["!(has(self.secret) && has(self.issuerRef))", "name either secret or issuerRef"]));

const rest = z.object({
  roles: z.array(sqlName).max(200).default([]).describe("Roles that tokens may name. Missing ones are made."),
  jwtSecret: objectName
    .optional()
    .describe("With the key jwtSecret: a secret, public keys, or their URL. Default: a random secret."),
  settings: declared.rest.shape.settings,
});

const moment = {
  repository: z.enum(["first", "second"]).optional().describe("Which one is read. Default: first."),
  toTime: z.string().max(64).optional().describe("Like 2026-11-21T13:05:31Z. Default: all of the archive."),
  toName: z.string().max(64).optional().describe("A restore point."),
};

const named = <T extends z.ZodType>(each: T) =>
  z
    .array(each)
    .max(200)
    .meta({ "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"] });

const notOwn = rules([
  "!self.matches('^(app$|postgres$|quorate_|pg_)')",
  "the cluster uses this name itself",
]);

const role = declared.role.extend({
  name: sqlName.meta(notOwn),
  passwordSecret: objectName.optional().describe("With the key password. Default: a random password."),
});

const logins = declared.logins.extend({
  ldapPasswordSecret: objectName.optional().describe("With the key password, for ldap.bindDn."),
  roles: named(declared.loginRole.extend({ name: declared.loginRole.shape.name.meta(notOwn) }))
    .default([])
    .describe("Missing ones are made."),
});

const leader = z.object({
  zone: z.string().min(1).max(63).optional().describe("Its nodes come first."),
  priorities: prioritiesSchema
    .optional()
    .describe("Then the highest one, by zone or by node, like {b: 10, n4: 5}. Default: 0."),
  returnAfterSeconds: returnAfterSchema
    .optional()
    .describe("A preferred node that has been sound for so long gets the leadership. 0: never. Default: 60."),
});

const delayedObservers = z.object({
  count: z.int().min(0).max(9).default(1),
  delaySeconds: delaySecondsSchema.min(1).describe("They replay each commit so long after it was made."),
});

const database = declared.database
  .extend({ name: sqlName, owner: sqlName.default("app") })
  .meta(
    rules(["self.owner == oldSelf.owner", "the owner is only set at first: use ALTER DATABASE"], sameLocale),
  );

export const clusterSpecSchema = z
  .object({
    nodes: z.int().min(1).max(9).default(3).describe("Copies of the data; with shards, of each shard."),
    observers: z
      .int()
      .min(0)
      .max(9)
      .optional()
      .describe("More copies, for reads. They never lead, and no commit waits for them."),
    delayedObservers: delayedObservers
      .optional()
      .describe("More copies, to get data back after a mistake. They get no reads."),
    leader: leader.optional().describe("Which nodes should lead. A failover never waits for them."),
    shards: z.int().min(2).max(64).optional().describe("Can be set later, but never removed."),
    zones: z
      .array(
        z
          .string()
          .regex(/^[A-Za-z0-9][A-Za-z0-9_.-]*$/)
          .max(63),
      )
      .min(1)
      .max(9)
      .meta({ "x-kubernetes-list-type": "set" })
      .optional()
      .describe("Values of topology.kubernetes.io/zone. Default: those of the machines at the start."),
    regions: z
      .record(
        z
          .string()
          .regex(/^[A-Za-z][A-Za-z0-9-]*$/)
          .max(63),
        z
          .array(
            z
              .string()
              .regex(/^[A-Za-z0-9][A-Za-z0-9_.-]*$/)
              .max(63),
          )
          .min(1)
          .max(9),
      )
      .optional()
      .describe("For a Kubernetes that spans regions: the zones of each, instead of zones."),
    // No path: the operator must not load a user's module.
    policy: z
      .string()
      .regex(/^[a-z-]+(:[a-zA-Z0-9=,-]+)?$/)
      .default("majority")
      .describe(
        "The durability policy: majority, two-zones, cross-zone, any-n:n=2, standby-region:primary=eu.",
      ),
    storage,
    backup: backup.optional(),
    noBackup: z.boolean().optional().describe("A cluster without backup must set this to true."),
    postgres: z
      .object({
        major: z
          .int()
          .min(Math.min(...majors))
          .max(Math.max(...majors))
          .meta(rules(["self >= oldSelf", "can't be lowered: restore a backup"]))
          .optional()
          .describe("A higher one STOPS the cluster for pg_upgrade."),
        locale: declared.database.shape.locale,
        ...declared.postgres.shape,
      })
      .meta(rules(sameLocale))
      .prefault({}),
    roles: named(role).default([]),
    databases: named(database).default([]),
    gateways: gateways.prefault({}),
    rest: rest.optional().describe("The gateways also serve a database over HTTP, on port 3000."),
    logins: logins.optional().describe("Roles that log in by LDAP, OAuth or certificate."),
    tls: tls.prefault({}),
    image: z.string().min(1).optional().describe("Default: the operator's."),
    imagePullSecrets: z.array(z.object({ name: objectName })).optional(),
    pods: pods.optional().describe("Of the nodes."),
    shareMachines: z.boolean().default(false).describe("For trials: nodes may run on the same machine."),
    replaceAfterSeconds: z
      .int()
      .min(10)
      .max(31_536_000)
      .default(600)
      .describe("A node whose machine or volume is away for so long is replaced by a new copy."),
    suspendAfterSeconds: z
      .int()
      .min(1)
      .max(31_536_000)
      .optional()
      .describe(
        "PostgreSQL stops on all nodes after so long without use, until a client connects. The pods stay.",
      ),
    restore: z
      .object({
        secret: objectName.describe("The other cluster's secret NAME-backup."),
        claim: objectName.optional().describe("Its backup.claim, if it had one."),
        ...moment,
        home: clusterName
          .optional()
          .describe("With shards, if the other cluster began without them: the name of its first shard."),
        backupSets: z
          .record(z.string(), z.string().max(64))
          .optional()
          .describe(
            "With shards: the backup of each shard of the point toName. Default: as home's repository lists them.",
          ),
      })
      .optional()
      .describe("Begin with another cluster's data."),
    acceptLoss: z
      .boolean()
      .optional()
      .describe("The operator may restart or change a leader although that empties unlogged tables."),
    paused: z.boolean().default(false).describe("The operator changes nothing, and starts no pod."),
  })
  .meta(
    rules([
      "has(self.shards) || !has(oldSelf.shards)",
      "shards can't be switched off: import into a new cluster",
    ]),
  );

export const backupSpecSchema = z
  .object({ cluster: clusterName, type: z.enum(["full", "diff", "incr"]).default("full") })
  .meta(fixed);

export const restoreSpecSchema = z
  .object({
    cluster: clusterName.describe("Whose backups are read. It isn't changed."),
    into: clusterName.describe("The name of the new cluster."),
    nodes: z.int().min(1).max(9).optional().describe("Default: as many as the old one has."),
    ...moment,
  })
  .meta(fixed);

export type ClusterSpec = z.infer<typeof clusterSpecSchema>;
export type PodOptions = z.infer<typeof pods>;
