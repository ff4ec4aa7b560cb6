/** A replication command that concerns no feed: a WAL sender at home answers it. */

import { be, fe } from "@quorate/wire/codec.ts";
import { queueHighBytes } from "../transport/transport.ts";
import type { FeedContext } from "./context.ts";
import type { WalSender } from "./wal-sender.ts";

const isOfCopy = (type: number | undefined): boolean =>
  type === fe.copyData || type === fe.copyDone || type === fe.copyFail;

/** `bytes`: the client's Query. */
export async function passOn(
  { client }: Pick<FeedContext, "client">,
  sender: WalSender,
  bytes: Buffer,
): Promise<void> {
  let [isOver, copies] = [false, false];
  const hear = (message: Buffer): void => {
    copies ||= message[0] === be.copyBoth || message[0] === be.copyIn;
    client.send(message);
    client.wake();
  };
  const answered = sender.request(bytes, hear).finally(() => {
    isOver = true;
    client.wake();
  });
  answered.catch(() => {}); // it is awaited below
  while (!isOver) {
    const next = client.ready;
    if (next !== undefined && copies && isOfCopy(next[0])) {
      client.drop();
      sender.send(next);
      copies = next[0] === fe.copyData;
      continue;
    }
    if (client.gone || (next !== undefined && copies)) {
      sender.close();
    }
    client.flush();
    sender.holdBack(client.link.queued > queueHighBytes);
    await client.more();
  }
  sender.holdBack(false);
  await answered;
}
