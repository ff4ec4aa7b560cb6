/** What this machine provides to Postgres, for another node that compares: a follower, or the check of an import. */
import type { Finding, ImportNeeds } from "@quorate/config/import-spec.ts";
import { manage, type ReplyOf } from "@quorate/proto/management.ts";
import { readPreloads } from "./machine-probes.ts";
import type { Facts } from "./probe.ts";
import { openSession, refusalOf, superuserConfig } from "./sessions.ts";

type Provisions = ReplyOf<"provisions">;

const askTimeoutMs = 10_000;

export async function readProvisions(
  node: Pick<Facts, "config" | "paths">,
  wanted: readonly string[],
): Promise<Provisions> {
  const { sql, end } = openSession(superuserConfig(node));
  try {
    const locales: string[] = [];
    for (const name of wanted) {
      if ((await refusalOf(sql, "select set_config('lc_time', $1, true)", [name])) === null) {
        locales.push(name);
      }
    }
    const available = await sql<{ name: string }>("select name from pg_available_extensions()");
    const { running, next } = await readPreloads({ sql, config: node.config });
    return {
      node: node.config.node.id,
      locales,
      extensions: available.map(({ name }) => name),
      // A library that is being removed node by node is no longer expected of the others.
      preloads: running.filter((name) => next.includes(name)),
    };
  } finally {
    end();
  }
}

/** `answers` has the provisions of each other node, or its address if it gave no answer. */
export function judgeNodes(needs: ImportNeeds, answers: readonly (Provisions | string)[]): Finding[] {
  return answers.flatMap((answer): Finding[] => {
    if (typeof answer === "string") {
      const text = `The node at ${answer} doesn't say which locales and extensions it has.`;
      const mend = ['Start or upgrade it, and check again. "quorate status" names what it lacks afterwards.'];
      return [{ level: "warns", topic: "node_unchecked", text, mend }];
    }
    const { node } = answer;
    const mends = {
      locales: `Make them on ${node} (locale-gen), and run: quorate node restart ${node}`,
      extensions: `Install them on ${node} (docs/extensions.md), or drop them on the old server.`,
    };
    return (["locales", "extensions"] as const).flatMap((topic): Finding[] => {
      const lacking = needs[topic].filter((name) => !answer[topic].includes(name));
      const text = `${node}, which may lead next, lacks the ${topic}: ${lacking.join(", ")}.`;
      return lacking.length === 0 ? [] : [{ level: "blocks", topic, text, mend: [mends[topic]] }];
    });
  });
}

export async function checkOtherNodes(needs: ImportNeeds, peers: readonly string[]): Promise<Finding[]> {
  const ask = (address: string): Promise<Provisions | string> =>
    manage(address, "provisions", { locales: needs.locales }, askTimeoutMs).catch(() => address);
  return judgeNodes(needs, await Promise.all(peers.map(ask)));
}
