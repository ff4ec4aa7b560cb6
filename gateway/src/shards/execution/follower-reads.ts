/** Whether followers answer a SELECT of several shards that is its own transaction. The rules are those for one shard. */
import type { Route } from "../../transport/transport.ts";
import { Failure } from "../connections/messages.ts";
import type { Reply } from "./reply.ts";

/** A cancellation, or the end of a wait that the leaders would only repeat. */
const finalCodes: readonly (string | undefined)[] = ["57014", "55P03"];

function mayUseFollowers({ context: { shardSessions, pool }, work }: Reply): boolean {
  const { routes, readOnly } = shardSessions.last.session;
  if (readOnly || !routes) {
    return readOnly;
  }
  const text = Buffer.from(work.text);
  return pool.host.facts.of(text, 0, text.length).read;
}

/** If a follower fails before the client has got anything, the leaders answer. */
export async function onFollowersFirst<Result>(
  reply: Reply,
  read: (route: Route) => Promise<Result>,
): Promise<Result> {
  const { client } = reply.context;
  if (mayUseFollowers(reply)) {
    const { mark } = client;
    try {
      return await read("follower");
    } catch (error) {
      if (!(error instanceof Failure) || finalCodes.includes(error.code) || client.mark !== mark) {
        throw error;
      }
    }
  }
  return await read("leader");
}
