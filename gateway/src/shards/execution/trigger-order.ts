/** Whether the present code of a table's triggers needs the order of the rows, see lib/sharding/src/texts/trigger-code.ts. */
import { namedFunctionsSql, readCode } from "@quorate/sharding/texts/trigger-code.ts";
import type { ShardSession } from "../connections/shard-session.ts";

/** Of functions that call each other. Code that goes deeper keeps the order. */
const maxDepth = 8;

/** `first`: the query for the functions of the triggers. */
export async function triggersNeedOrder(home: ShardSession, first: string): Promise<boolean> {
  const [seen, notifications] = [new Set<string>(), new Set<string>()];
  let sql = first;
  for (let depth = 0; depth < maxDepth; depth++) {
    const called = new Set<string>();
    for (const code of (await home.ask(sql)).map(readCode)) {
      if (code === undefined) {
        return true;
      }
      code.calls.forEach((name) => void (seen.has(name) || called.add(name)));
      code.notifications.forEach((each) => void notifications.add(each));
    }
    if (called.size === 0) {
      return notifications.size > 1;
    }
    called.forEach((name) => void seen.add(name));
    sql = namedFunctionsSql([...called]);
  }
  return true;
}
