/** Gives a lost connection the answers that its receipts prove, as if its server had sent them. */
import { commandComplete, readyForQuery } from "@quorate/wire/build.ts";
import type { Connection } from "./connection.ts";
import { commitNotice } from "./extension-protocol.ts";
import { owed } from "./ledger.ts";
import { endsBeyond, missingOf, type Receipt } from "./receipts.ts";

/** Whether the message that is answered next needs only ReadyForQuery after this commit. */
function endsRequest({ endsQuery, tag }: Receipt, head: number): boolean {
  return endsQuery ? head === owed.query : head === owed.sync || (head === owed.functionCall && tag === "");
}

/** Those of the gateway's own queries that go in front of a client's request have no result that anybody needs. */
function skipOwnQueries(server: Connection, { request }: Receipt): void {
  while (
    server.ledger.head === owed.internal &&
    server.received.request !== request &&
    server.phase !== "closed"
  ) {
    server.dropIncomplete();
    server.replay(readyForQuery(server.status));
  }
}

/** Returns false if the request has committed something, and still can't be answered as a success. */
function answerRequest(server: Connection, receipt: Receipt): boolean {
  skipOwnQueries(server, receipt);
  const missing = missingOf(receipt, server.received);
  const { status, tag, notice } = receipt;
  if (missing === undefined || status === undefined) {
    return false;
  }
  if (missing.length === 0) {
    server.dropIncomplete();
  }
  server.replay(missing);
  server.state.shows(receipt.commitLsn);
  if (receipt.mayLeaveState) {
    server.state.noteLeftForGood(); // Nobody can look at it any more, so the session ends after this answer.
  }
  if (notice !== undefined && server.holder?.link.whole !== undefined) {
    server.replay(commitNotice(notice));
  }
  if (tag !== "" && endsBeyond(receipt, server.received) === 0) {
    server.replay(commandComplete(tag));
  }
  // Statements after this commit have not committed, whether they were answered or not.
  const isWhole = endsBeyond(receipt, server.received) === Number(tag !== "") && !server.answers.failed;
  if (!isWhole || !endsRequest(receipt, server.ledger.head)) {
    // After COMMIT AND CHAIN without a Sync, only the new transaction is lost.
    return isWhole && server.ledger.length === 0 && server.state.isInBlock && !receipt.mayLeaveState;
  }
  // The server would have reported what SET LOCAL had changed.
  server.state.reports(server.state.reportedAfterRollback);
  server.replay(readyForQuery(status));
  return true;
}

/** Returns true if every commit has been answered, so that whatever is still owed has committed nothing. */
export const replayReceipts = (server: Connection, receipts: readonly Receipt[]): boolean =>
  receipts.every((receipt) => server.phase !== "closed" && answerRequest(server, receipt));
