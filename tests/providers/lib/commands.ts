/** The command line, and SQL at the URL that it prints. */
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import type { Deployed, Sql } from "./scenario.ts";

/** `target`: the options that name the cluster. */
export const commandsFor =
  (...target: string[]): Deployed["run"] =>
  async (...words) => {
    const args = words.toSpliced(words.includes("--") ? words.indexOf("--") : words.length, 0, ...target);
    const { code, stdout, stderr } = await quorate(...args);
    if (code !== 0) {
      throw new Error(`quorate ${args.join(" ")} failed:\n${stdout}${stderr}`);
    }
    return stdout;
  };

/** The URL is asked for once: it must hold for the cluster's life. Of several gateways, the first one is used. */
export async function sqlAtUrl(run: Deployed["run"]): Promise<Sql> {
  const url = (await run("url")).trim().replace(/(@[^,/]+)[^/]*/, "$1");
  return async (text) =>
    (await withClient(url, (client) => client.query({ text, rowMode: "array" }))).rows.flat();
}
