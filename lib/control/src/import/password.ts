/** quorate workflow password */
import type { Shard } from "../deployment/deployment.ts";
import { askLeader as askSidecar } from "../deployment/observe.ts";
import { done, say } from "../report.ts";
import { askLeader, findWorkflow } from "../workflows/records.ts";
import { readPassword } from "./url.ts";

export async function setPassword(cluster: Shard, wanted: string | undefined, file: string) {
  const given = { password: readPassword(file) };
  const { name } = await findWorkflow(cluster, wanted);
  const { password = "" } = await askSidecar(cluster, "sealImport", given);
  await askLeader(cluster, "select quorate.set_import_password($1, $2)", name, password);
  say(`${name} uses it for its next connection: "quorate workflow compare ${name}" tries it`);
  return done();
}
