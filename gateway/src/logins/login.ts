/**
 * From the first byte of a connection to a client that is known: TLS and GSS requests, cancel, startup packet,
 * authentication. Whatever the other side sends is bounded and checked.
 */

import { createHmac, randomBytes } from "node:crypto";
import { authenticationOk, negotiateVersion } from "@quorate/wire/build.ts";
import { fe, int32, maxBeforeLoginBytes } from "@quorate/wire/codec.ts";
import { errorBytes, type WireError, wireError } from "@quorate/wire/errors.ts";
import type { Secret } from "@quorate/wire/scram.ts";
import { peerBehind } from "../config/address.ts";
import type { Tls } from "../config/config-files.ts";
import type { Refusal } from "../entry/access-rules.ts";
import { looksLikeHeader, readProxyHeader } from "../entry/proxy-header.ts";
import type { LinkOwner, ServerSideLink } from "../transport/transport.ts";
import type { UserEntry } from "./access.ts";
import type { CompanyLogins } from "./company-logins.ts";
import type { Dialogue, Step } from "./dialogue.ts";
import { ScramDialogue } from "./scram-dialogue.ts";
import { type Packet, Startup, type Startups } from "./startup.ts";

/** The user that has logged in. */
export type Proof = { readonly keys: Secret; readonly entry: UserEntry };

/** `secure`: by TLS. */
export type From = { readonly peer: string; readonly secure: boolean };

/** In a fleet, the tenant goes on with a login. */
type Diversion = {
  readonly host: LoginHost;
  readonly link: ServerSideLink;
  readonly request: Startup;
  /** The client is authenticated. An error: there is no place for it. */
  readonly proved: () => WireError | undefined;
};

export type Arrival = {
  readonly login: Login;
  readonly link: ServerSideLink;
  readonly request: Startup;
  readonly done: (way: Diversion | WireError) => void;
};

export type LoginHost = {
  /** False: this host goes on with the login. */
  divert?(arrival: Arrival): boolean;
  /** Connections of this peer begin with a header of the PROXY protocol. Undefined: it has gone already. */
  isProxy(peer: string): boolean | undefined;
  tls(): Tls | undefined;
  /** "trust": the gateway asks for no password; the server may still ask the gateway. */
  readonly authentication: "scram" | "trust";
  readonly tlsRequired: boolean;
  readonly mockSecret: Buffer;
  readonly companyLogins?: CompanyLogins;
  /** An error is a refusal, too. */
  findUser(
    request: Startup,
    from: From,
    done: (found: UserEntry | undefined, error: Refusal | undefined) => void,
  ): void;
  /** Why an authenticated user may not connect. */
  refusal(request: Startup, entry: UserEntry): WireError | undefined;
  /** `done` is called when it has reached the server, or is known to have no effect. */
  cancel(key: Uint8Array, done: () => void): void;
  /** A startup packet has come. `done` gets a refusal, if there is one (access rules, draining, too many clients). */
  admit(request: Startup, from: From, done: (refusal: Refusal | undefined) => void): void;
  /** The client is authenticated, and counts from now on; an error: there are too many. */
  takePlace(request: Startup): WireError | undefined;
  /** It has its place. The link belongs to the session from now on. */
  loggedIn(link: ServerSideLink, request: Startup, proof: Proof | undefined): LinkOwner;
  readonly startups: Startups;
  /** Those of the port for reads. */
  readonly readOnlyStartups: Startups;
  /** `told` is the error that a client has got after it had asked for a session. */
  loginFailed(reason: string, peer: string, told?: Buffer, user?: string): void;
};

const nothing: Buffer = Buffer.alloc(0);

type Phase = "arriving" | "startup" | "tls" | "asked" | "waiting" | "ended";

const needsTls = wireError("FATAL", "28000", "this gateway accepts only TLS connections", {
  hint: "Connect with sslmode=require.",
});

const strangeProxy =
  "unexpected header of the PROXY protocol: its sender isn't in proxyFrom, or has sent two";

export class Login implements LinkOwner {
  #host: LoginHost;
  #link: ServerSideLink;
  #proved: Diversion["proved"] | undefined;
  #phase: Phase = "arriving";
  #secure = false;
  #direct = false;
  #buffer: Buffer = nothing;
  #request: Startup | undefined;
  #dialogue: Dialogue | undefined;
  #entry: UserEntry | undefined;
  #turnedAway: WireError | undefined;
  readonly startedAtMs: number;
  readonly #startups: Startups;

  constructor(host: LoginHost, link: ServerSideLink, nowMs: number, readOnly = false) {
    this.#startups = readOnly ? host.readOnlyStartups : host.startups;
    this.#host = host;
    this.#link = link;
    this.startedAtMs = nowMs;
  }

  data(bytes: Buffer, start: number, end: number): void {
    if (this.#phase === "ended") {
      return;
    }
    if (this.#buffer.length + end - start > maxBeforeLoginBytes) {
      this.#fail(wireError("FATAL", "08P01", "too much data before the login"));
      return;
    }
    const fresh = bytes.subarray(start, end);
    this.#buffer = this.#buffer.length === 0 ? fresh : Buffer.concat([this.#buffer, fresh]);
    if (this.#phase === "arriving") {
      this.#arrive();
    }
    this.#advance();
    // The rest of these bytes must be kept after this call.
    if (this.#buffer.buffer === bytes.buffer && this.#buffer.length > 0) {
      this.#buffer = Buffer.from(this.#buffer);
    }
  }

  /** A proxy first says whom it speaks for. */
  #arrive(): void {
    const isProxy = this.#host.isProxy(this.#link.peer);
    if (isProxy === undefined) {
      this.#phase = "ended"; // load balancers end their health checks like this
      this.#link.destroy();
      return;
    }
    if (!isProxy) {
      this.#phase = "startup";
      return;
    }
    const header = readProxyHeader(this.#buffer);
    switch (header.kind) {
      case "incomplete":
        return;
      case "invalid": {
        const text = "connections from this address must begin with a header of the PROXY protocol";
        const reason = `${text} (proxyFrom): ${header.reason}`;
        this.#fail({ ...wireError("FATAL", "08P01", text), reason });
        return;
      }
      case "header":
        if (header.peer !== undefined) {
          this.#link.speaksFor(peerBehind(this.#link.peer, header.peer));
        }
        this.#buffer = this.#buffer.subarray(header.bytes);
        this.#phase = "startup";
    }
  }

  #advance(): void {
    while (this.#buffer.length > 0) {
      const before = this.#buffer.length;
      if (this.#phase === "startup") {
        this.#startup();
      } else if (this.#phase === "asked" && this.#dialogue !== undefined) {
        this.#readAnswer(this.#dialogue);
      } else {
        return;
      }
      if (this.#buffer.length === before) {
        return;
      }
    }
  }

  #startup(): void {
    const packet = this.#startups.read(this.#buffer);
    switch (packet.kind) {
      case "incomplete":
        return;
      case "invalid":
        this.#fail(wireError("FATAL", "08P01", packet.reason));
        return;
      case "foreign":
        this.#end(looksLikeHeader(this.#buffer) ? strangeProxy : packet.reason);
        return;
      case "direct-tls":
        this.#direct = true;
        this.#startTls(this.#buffer);
        return;
      case "ssl": {
        if (this.#buffer.length > packet.bytes) {
          this.#fail(wireError("FATAL", "08P01", "received unencrypted data after SSL request"));
          return;
        }
        this.#buffer = nothing;
        const possible = !this.#secure && this.#host.tls() !== undefined;
        this.#link.send(Buffer.from(possible ? "S" : "N"), 0, 1);
        if (possible) {
          this.#startTls(undefined);
        }
        return;
      }
      case "gss":
        if (this.#buffer.length > packet.bytes) {
          this.#fail(
            wireError("FATAL", "08P01", "received unencrypted data after GSSAPI encryption request"),
          );
          return;
        }
        this.#buffer = nothing;
        this.#link.send(Buffer.from("N"), 0, 1);
        return;
      case "cancel":
        this.#phase = "ended";
        // Clients wait for this, to send nothing that could be hit in the place of what they cancel.
        this.#host.cancel(packet.key, () => this.#link.close());
        return;
      case "startup":
        this.#buffer = this.#buffer.subarray(packet.bytes);
        this.#begin(packet);
        return;
    }
  }

  #startTls(already: Buffer | undefined): void {
    const tls = this.#host.tls();
    if (tls === undefined || this.#secure) {
      this.#phase = "ended";
      this.#link.destroy();
      return;
    }
    this.#buffer = nothing;
    this.#phase = "tls";
    this.#link.startTls(tls.context, already === undefined ? undefined : Buffer.from(already), (link) => {
      this.#secure = true;
      this.#phase = "startup";
      if (this.#direct && link.alpn !== "postgresql") {
        this.#fail(wireError("FATAL", "08P01", "direct TLS without ALPN protocol negotiation"));
        return;
      }
      this.#advance();
    });
    // What a client sends right behind its handshake may come before `secure` is told.
  }

  #begin({ request, minor, unknownOptions }: Extract<Packet, { kind: "startup" }>): void {
    if (this.#host.tlsRequired && !this.#secure) {
      this.#fail(needsTls);
      return;
    }
    if (minor > 2 || unknownOptions.length > 0) {
      this.#send(negotiateVersion(Math.min(minor, 2), unknownOptions));
    }
    if (!(request instanceof Startup)) {
      this.#fail(request);
      return;
    }
    if (this.#turnedAway !== undefined) {
      this.#fail(this.#turnedAway);
      return;
    }
    this.#phase = "waiting";
    if (
      !this.#host.divert?.({ login: this, link: this.#link, request, done: (way) => this.#diverted(way) })
    ) {
      this.#admit(request);
    }
  }

  #diverted(way: Diversion | WireError): void {
    if ("host" in way) {
      [this.#host, this.#link, this.#proved] = [way.host, way.link, way.proved];
      this.#admit(way.request);
    } else {
      this.#fail(way);
    }
  }

  #admit(request: Startup): void {
    this.#request = request;
    const from = { peer: this.#link.peer, secure: this.#secure };
    this.#host.admit(request, from, (refusal) => {
      if (this.#phase === "ended") {
        return;
      }
      if (refusal !== undefined) {
        this.#fail({ ...refusal, severity: "FATAL" });
      } else if (this.#host.authentication === "trust") {
        this.#succeed(undefined);
      } else {
        this.#findUser(request, from);
      }
    });
  }

  #findUser(request: Startup, from: From): void {
    this.#host.findUser(request, from, (found, error) => {
      if (this.#phase === "ended") {
        return;
      }
      if (error !== undefined) {
        this.#fail({ ...error, severity: "FATAL" });
      } else {
        this.#beginDialogue(request, found);
      }
    });
  }

  #beginDialogue(request: Startup, entry: UserEntry | undefined): void {
    const host = this.#host;
    const endPointHash = this.#secure ? host.tls()?.endPointHash : undefined;
    this.#entry = entry;
    this.#dialogue =
      (entry?.method && host.companyLogins?.dialogue(entry.method, request, this.#link)) ??
      new ScramDialogue(request.user, entry, host.mockSecret, endPointHash);
    this.#dialogue.begin((step) => this.#take(step));
  }

  #readAnswer(dialogue: Dialogue): void {
    const buffer = this.#buffer;
    if (buffer.length < 5) {
      return;
    }
    const length = int32(buffer, 1);
    if (buffer[0] !== fe.password || length < 4 || length > dialogue.maxBytes) {
      const text = `expected a SASL response or a password, of at most ${dialogue.maxBytes} bytes`;
      this.#fail(wireError("FATAL", "08P01", text));
      return;
    }
    if (buffer.length < length + 1) {
      return;
    }
    this.#buffer = buffer.subarray(length + 1);
    this.#phase = "waiting";
    dialogue.answer(buffer.subarray(5, length + 1), (step) => this.#take(step));
  }

  #take(step: Step): void {
    if (this.#phase === "ended") {
      return;
    }
    if (step.kind === "refused") {
      this.#fail(step.error);
      return;
    }
    if (step.kind === "ask") {
      this.#phase = "asked";
      this.#send(step.bytes);
      this.#advance();
      return;
    }
    // No dialogue succeeds for a role that doesn't exist.
    const entry = this.#entry as UserEntry;
    const refusal = this.#host.refusal(this.#request as Startup, entry);
    if (refusal !== undefined) {
      this.#fail(refusal);
      return;
    }
    if (step.bytes !== undefined) {
      this.#send(step.bytes);
    }
    this.#succeed({ keys: step.keys, entry });
  }

  #succeed(proof: Proof | undefined): void {
    const request = this.#request as Startup;
    const refusal = this.#proved?.() ?? this.#host.takePlace(request);
    if (refusal !== undefined) {
      this.#fail(refusal);
      return;
    }
    this.#phase = "ended";
    this.#send(authenticationOk);
    const owner = this.#host.loggedIn(this.#link, request, proof);
    this.#link.giveTo(owner);
    if (this.#buffer.length > 0) {
      owner.data(this.#buffer, 0, this.#buffer.length);
    }
    this.#buffer = nothing;
  }

  #send(bytes: Buffer): void {
    this.#link.send(bytes, 0, bytes.length);
  }

  #fail(error: Refusal): void {
    const bytes = errorBytes(error);
    this.#send(bytes);
    this.#end(error.reason ?? error.message, this.#request && bytes);
  }

  #end(reason: string, told?: Buffer): void {
    this.#phase = "ended";
    this.#buffer = nothing;
    this.#host.loginFailed(reason, this.#link.peer, told, this.#request?.user);
    this.#link.close();
  }

  get over(): boolean {
    return this.#phase === "ended";
  }

  /** The time for logging in is over. */
  timeOut(): void {
    if (this.#phase === "ended") {
      return;
    }
    this.#fail(wireError("FATAL", "08006", "canceling authentication due to timeout"));
  }

  refuse(reason: string): void {
    this.failNow(wireError("FATAL", "57P03", reason));
  }

  failNow(error: WireError): void {
    if (!this.over) {
      this.#fail(error);
    }
  }

  /** It gets this error for its startup packet, because drivers don't show one that comes earlier. It may still cancel. */
  turnAway(error: WireError): void {
    this.#turnedAway = error;
  }

  drained(): void {}

  closed(): void {
    this.#phase = "ended";
  }
}

/**
 * What the salts of roles that don't exist are made of. They must be the same on all of the cluster's gateways, and after
 * a restart, as those of real roles are: else anybody could tell which is which. `token`: the cluster's.
 */
export const mockSecretOf = (token: string | undefined): Buffer =>
  token === undefined ? randomBytes(32) : createHmac("sha256", token).update("mock authentication").digest();
