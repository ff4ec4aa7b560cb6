/**
 * A client's certificates, from files that may be renewed. With a provider, grpc-js builds a TLS context for each attempt
 * to connect, and then another. That took a third of a processor while a host with 90 nodes was away.
 */
import { CallCredentials, ChannelCredentials, type experimental } from "@grpc/grpc-js";
import { latestOfTlsFiles, type TlsFiles, type TlsTexts } from "@quorate/common";

export class RenewedCredentials extends ChannelCredentials {
  readonly #latest: () => ChannelCredentials;

  constructor(files: TlsFiles, make: (texts: TlsTexts) => ChannelCredentials) {
    super();
    this.#latest = latestOfTlsFiles(files, make);
  }

  _isSecure(): boolean {
    return true;
  }

  _equals(other: ChannelCredentials): boolean {
    return other === this;
  }

  _createSecureConnector(
    ...args: Parameters<ChannelCredentials["_createSecureConnector"]>
  ): experimental.SecureConnector {
    return {
      connect: async (socket) =>
        this.#latest()
          ._createSecureConnector(...args)
          .connect(socket),
      waitForReady: () => Promise.resolve(),
      getCallCredentials: () => CallCredentials.createEmpty(),
      destroy: () => undefined,
    };
  }
}
