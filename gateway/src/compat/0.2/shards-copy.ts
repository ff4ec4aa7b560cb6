/** The names that release 0.2 exported from shards/copy.ts. */
export { copyIn, copyLines, copyOut, inOrder, isOutOfPlace, joinCopies } from "../../shards/copy/copy.ts";
export { countOf, totalOf } from "../../shards/execution/reply.ts";
