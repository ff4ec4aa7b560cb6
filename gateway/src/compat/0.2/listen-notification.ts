/** The names that release 0.2 exported from listen/notification.ts. */
export { takers } from "../../backend/holder.ts";
export { channelOf, listenSql, payloadOf } from "../../listen/notification.ts";
