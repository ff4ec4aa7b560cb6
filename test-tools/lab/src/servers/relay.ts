/** Passes on the messages of PostgreSQL's protocol from one socket to another, and shows each of them to a function. */
import type net from "node:net";

/** `firstLengthAt` is 0 for a client, because its first message has no type. */
export function relay(
  from: net.Socket,
  to: net.Socket,
  firstLengthAt: number,
  see: (message: Buffer) => Buffer,
): void {
  let rest = Buffer.alloc(0);
  let lengthAt = firstLengthAt;
  from.on("data", (chunk: Buffer) => {
    rest = Buffer.concat([rest, chunk]);
    const whole: Buffer[] = [];
    while (rest.length >= lengthAt + 4 && rest.length >= lengthAt + rest.readInt32BE(lengthAt)) {
      const end = lengthAt + rest.readInt32BE(lengthAt);
      whole.push(see(rest.subarray(0, end)));
      rest = rest.subarray(end);
      lengthAt = 1;
    }
    to.write(Buffer.concat(whole));
  });
  from.on("error", () => to.end()).on("close", () => to.end());
}
