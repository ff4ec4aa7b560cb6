/** Removes what a killed `quorate restore --table` or `--database` has left. Its arguments are the directory and the target. */
import { leaderNode } from "../../deployment/observe.ts";
import { withSocketIn } from "../../deployment/superuser.ts";
import { findWhole } from "../../deployment/target.ts";
import { dropUnfinished } from "./database-copy.ts";
import { sweep } from "./scratch.ts";

const [dir = "", target = ""] = process.argv.slice(2);
await sweep(dir);
const cluster = await findWhole(JSON.parse(target));
await withSocketIn(cluster, await leaderNode(cluster), dropUnfinished);
process.exit(0);
