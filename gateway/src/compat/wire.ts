/** The first release's modules below wire/. package.json leads their paths here. */
export { copyBytes, giveBuffer, takeBuffer } from "@quorate/wire/buffer.ts";
export {
  authenticationOk,
  backendKeyData,
  cancelRequest,
  closeCompleteBytes,
  closeStatement,
  commandComplete,
  dataRow,
  describeStatement,
  flushBytes,
  int32Bytes,
  md5Request,
  message,
  negotiateVersion,
  parameterStatus,
  parseCompleteBytes,
  query,
  readyForQuery,
  rowDescription,
  saslContinue,
  saslFinal,
  saslMechanisms,
  startup,
  syncBytes,
  terminateBytes,
} from "@quorate/wire/build.ts";
export {
  be,
  cancelRequestCode,
  fe,
  gssRequestCode,
  int16,
  int32,
  maxMessageBytes,
  maxStartupBytes,
  protocol30,
  protocol32,
  putInt32,
  sslRequestCode,
  txFailed,
  txIdle,
  txOpen,
  zeroAt,
} from "@quorate/wire/codec.ts";
export { errorBytes, readError, readErrorFields, type WireError, wireError } from "@quorate/wire/errors.ts";
export { rowShape } from "@quorate/wire/row-shape.ts";
export {
  readStartupPacket,
  type SplitOptions,
  type StartupPacket,
  splitOptions,
} from "@quorate/wire/startup-packet.ts";

/** The longest password that PostgreSQL takes. */
export const maxAuthMessageBytes = 65_535;
