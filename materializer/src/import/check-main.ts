/** The program that a leader's sidecar runs for `quorate import check`: the wish on its input, the report on its output. */
import { json } from "node:stream/consumers";
import { messageOf } from "@quorate/common";
import { importWishSchema } from "@quorate/config/import-wish.ts";
import type { Server } from "../server.ts";
import { checkImport } from "./check.ts";

const [socketDirectory, port] = process.argv.slice(2);
const own = (database: string): Server => ({
  name: "this cluster",
  isOurs: true,
  address: async () => ({ host: socketDirectory, port: Number(port), user: "postgres", database }),
});

try {
  const wish = importWishSchema.parse(await json(process.stdin));
  const { report } = await checkImport(wish, own, new AbortController().signal);
  console.log(JSON.stringify(report));
} catch (error) {
  console.error(messageOf(error));
  process.exitCode = 1;
}
