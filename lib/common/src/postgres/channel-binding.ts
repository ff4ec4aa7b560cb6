/** channel_binding=require. pg binds the channel if the server offers that, but also accepts every other login. */
import pg from "pg";

/** For one client. It sends no password to a server that doesn't prove that it is the end of the TLS connection. */
export function requireChannelBinding(config: pg.ClientConfig): pg.ClientConfig {
  const connection = new pg.Connection({
    ssl: config.ssl,
    keepAlive: true,
    keepAliveInitialDelayMillis: 10_000,
  } as pg.ConnectionConfig);
  let isProven = false;
  const refuse = (): void => {
    const problem = "channel_binding=require, but the server doesn't offer SCRAM-SHA-256-PLUS over TLS";
    connection.emit("error", new Error(problem));
    connection.stream.destroy();
  };
  connection.on("authenticationCleartextPassword", refuse);
  connection.on("authenticationMD5Password", refuse);
  connection.on("authenticationSASL", ({ mechanisms }: { mechanisms: string[] }) => {
    if (!config.ssl || !mechanisms.includes("SCRAM-SHA-256-PLUS")) {
      refuse();
    }
  });
  // pg checks the server's signature in this message.
  connection.on("authenticationSASLFinal", () => {
    isProven = true;
  });
  for (const event of ["authenticationOk", "readyForQuery"]) {
    connection.once(event, () => isProven || refuse());
  }
  return { ...config, enableChannelBinding: true, connection } as pg.ClientConfig;
}
