/** Earlier releases had the classes Postgres and Machine as layers of inheritance. package.json leads their paths here. */

export {
  Machine as MachineProcesses,
  Machine as MachineVolumes,
  type MachineHost,
  type MachineKit,
  maxSlowWriteMs,
  type RepairRequest,
  type ReplyPath,
  type Unstartable,
  type Volume,
} from "../node-host.ts";
export {
  Postgres as PostgresLog,
  Postgres as PostgresQuorum,
  Postgres as PostgresReads,
  Postgres as PostgresReceiver,
} from "../postgres.ts";
