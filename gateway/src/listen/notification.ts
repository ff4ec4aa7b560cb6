/** Reads NotificationResponse, and writes the statements that subscribe to channels. */
import { quoteIdentifier } from "@quorate/wire/quote.ts";

const channelAt = 9;

export const channelOf = (message: Buffer): string =>
  message.toString("utf8", channelAt, message.indexOf(0, channelAt));

export const payloadOf = (message: Buffer): string =>
  message.toString("utf8", message.indexOf(0, channelAt) + 1, message.length - 1);

export const listenSql = (channels: readonly string[], verb = "LISTEN"): string =>
  channels.map((name) => `${verb} ${quoteIdentifier(name)}`).join("; ");
