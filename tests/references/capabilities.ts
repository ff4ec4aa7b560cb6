/** Renders the table of docs/cli.md from what each operation requires. */
import { type DeploymentKind, unmet } from "@quorate/control/operations/capabilities.ts";
import { allRows } from "@quorate/control/operations/index.ts";
import type { Row } from "@quorate/control/operations/row.ts";
import { withPart } from "./marks.ts";

const providers = { local: "local", machines: "machines", kubernetes: "Kubernetes" } as const;

const columns: readonly (DeploymentKind & { readonly title: string })[] = [
  ...(["local", "machines", "kubernetes"] as const).flatMap((provider) => [
    { provider, hasShards: false, title: providers[provider] },
    { provider, hasShards: true, title: "with shards" },
  ]),
  { provider: "fleet", hasShards: false, title: "fleet" },
];

const rows = Object.entries(await allRows());
const groupOf = (name: string): string => name.split(" ")[0] ?? "";

function cellOf({ requires, scope }: Row, deployment: DeploymentKind): string {
  const lacking = unmet(requires, deployment);
  if (lacking !== undefined) {
    return lacking.instead ?? "no";
  }
  return scope === "shard" && deployment.hasShards ? "each" : "yes";
}

export function withCapabilities(page: string): string {
  const limited = rows.filter(([, { requires }]) => requires.length > 0);
  const alike = Map.groupBy(limited, ([, row]) => columns.map((column) => cellOf(row, column)).join(" | "));
  const lines = [...alike].map(([cells, same]) => {
    const names = same.map(([name]) => name);
    const isWhole = (group: string): boolean =>
      rows.every(([name]) => groupOf(name) !== group || names.includes(name));
    const short = new Set(names.map((name) => (isWhole(groupOf(name)) ? groupOf(name) : name)));
    return `| ${[...short].map((name) => `\`${name}\``).join(", ")} | ${cells} |`;
  });
  const head = [
    `| | ${columns.map(({ title }) => title).join(" | ")} |`,
    `|---${"|---".repeat(columns.length)}|`,
  ];
  return withPart(page, "capabilities", `${[...head, ...lines].join("\n")}\n`);
}
