/** The gateway itself, where it waits for a connection like a client. It has no session, so most news mean nothing to it. */

import type { WireError } from "@quorate/wire/errors.ts";
import { deadLink, type Link } from "../transport/transport.ts";
import type { Connection } from "./connection.ts";
import { noSettings, nothingReported, type Settings } from "./settings.ts";
import type { Waiter } from "./waiters.ts";

export abstract class OwnWaiter implements Waiter {
  readonly link: Link = deadLink;
  readonly gone = false;
  readonly processId = 0;
  readonly settings: Settings = noSettings;
  readonly startup: Settings = noSettings;
  readonly reported = nothingReported;
  readonly own = false;

  abstract granted(server: Connection): void;
  abstract refused(error: WireError): void;

  get urgent(): boolean {
    return false;
  }

  tell(): void {}
  ran(): void {}
  tooLarge(): boolean {
    return false;
  }
  completed(): void {}
  undo(): void {}
  notNamed(): void {}
  beforeReady(): boolean {
    return true;
  }
  wake(): void {}
  afterReady(): void {}
  takesCareOf(): boolean {
    return false;
  }
  takeBack(): void {}
  serverLost(_reason?: string): void {}
  yieldServer(): boolean {
    return false;
  }
  serverDrained(): void {}
}
