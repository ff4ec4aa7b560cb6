/** The CustomResourceDefinitions. `npm run manifests` writes them into the chart. */
import { z } from "zod";
import { group, version } from "./names.ts";
import { backupSpecSchema, clusterSpecSchema, restoreSpecSchema } from "./spec.ts";

const open = { type: "object", "x-kubernetes-preserve-unknown-fields": true };

/** The API server takes only a part of JSON Schema. */
function structural(schema: z.ZodType): object {
  return JSON.parse(
    JSON.stringify(z.toJSONSchema(schema, { io: "input", target: "openapi-3.0" })),
    (_, value) => {
      const { additionalProperties, ...rest } = value ?? {};
      return JSON.stringify(additionalProperties) === "{}" ? { ...rest, ...open } : value;
    },
  );
}

function definition(
  kind: string,
  spec: z.ZodType,
  columns: Record<string, string>,
  more: object = {},
): object {
  const singular = kind.toLowerCase();
  const all = { ...columns, Age: ".metadata.creationTimestamp", Status: ".status.message" };
  return {
    apiVersion: "apiextensions.k8s.io/v1",
    kind: "CustomResourceDefinition",
    metadata: { name: `${singular}s.${group}` },
    spec: {
      group,
      scope: "Namespaced",
      names: {
        kind,
        singular,
        plural: `${singular}s`,
        shortNames: [`q${singular}`],
        categories: ["quorate"],
      },
      versions: [
        {
          name: version,
          served: true,
          storage: true,
          subresources: { status: {} },
          additionalPrinterColumns: Object.entries(all).map(([name, jsonPath]) => ({
            name,
            jsonPath,
            type: name === "Age" || name === "Backup" ? "date" : "string",
          })),
          schema: {
            openAPIV3Schema: {
              type: "object",
              required: ["spec"],
              properties: { spec: structural(spec), status: open },
              ...more,
            },
          },
        },
      ],
    },
  };
}

const nameRule = {
  rule: "self.metadata.name.matches('^[a-z][a-z0-9-]{0,39}$') && !self.metadata.name.matches('-(s[0-9]+)?n[0-9]+$')",
  message:
    "the name must begin with a letter, have at most 40 characters and no dot, and not end like a node's (-n1)",
};

export const definitions = [
  definition(
    "Cluster",
    clusterSpecSchema,
    {
      Writes: ".status.writes",
      Leader: ".status.leader",
      Nodes: ".status.nodes",
      Gateways: ".status.gateways",
      Backup: ".status.lastBackup",
    },
    { "x-kubernetes-validations": [nameRule] },
  ),
  definition("Backup", backupSpecSchema, { Cluster: ".spec.cluster", Phase: ".status.phase" }),
  definition("Restore", restoreSpecSchema, {
    Cluster: ".spec.cluster",
    Into: ".spec.into",
    Phase: ".status.phase",
  }),
];
