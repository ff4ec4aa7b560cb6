/**
 * What the client hears of a definition that runs on one shard after the other. Home gives the whole answer. The other
 * shards repeat its notices about the schema, so they add only those that home hasn't raised, which are about their rows.
 */
import { be } from "@quorate/wire/codec.ts";
import { readErrorFields } from "@quorate/wire/errors.ts";
import { isIndexProgress } from "../../backend/extension-protocol.ts";
import type { Hear } from "../connections/shard-session.ts";
import { hearCopies } from "../execution/reference-notices.ts";
import type { Reply } from "../execution/reply.ts";
import { kindOf } from "../routing/statements.ts";
import { onlyProgress } from "./indexes.ts";

const readsRows = /^(AlterTable|AlterDomain|Index|Reindex|Vacuum|Cluster)Stmt$/;

/** Call the result once for each shard, when its turn comes. */
export function hearInTurn(reply: Reply): (isHome: boolean) => Hear {
  const copies = hearCopies((message) => reply.hear(message));
  return (isHome) => {
    if (isHome) {
      return copies.first;
    }
    if (!readsRows.test(kindOf(reply.work.statement.node))) {
      return onlyProgress(reply);
    }
    const hearAdded = copies.another();
    return (message) =>
      message[0] === be.notice && isIndexProgress(readErrorFields(message, 0, message.length))
        ? reply.hear(message)
        : hearAdded(message);
  };
}
