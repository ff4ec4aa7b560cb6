/** The figures that a node samples for its history (docs/monitoring.md). A later release may add some. */

export type FigureInfo = {
  readonly label: string;
  readonly unit: "count" | "perSecond" | "bytes" | "bytesPerSecond" | "seconds" | "milliseconds";
  /** How the samples of a period become one value. */
  readonly overTime: "mean" | "max";
  /** How the values of the nodes become one for the cluster. */
  readonly overNodes: "sum" | "max" | "min";
  /** A change below this amount is noise, however large it is in proportion. */
  readonly noise: number;
};

const total = (label: string, unit: FigureInfo["unit"], noise: number): FigureInfo => ({
  label,
  unit,
  overTime: "mean",
  overNodes: "sum",
  noise,
});
const peak = (label: string, unit: FigureInfo["unit"], noise: number): FigureInfo => ({
  ...total(label, unit, noise),
  overTime: "max",
  overNodes: "max",
});

export const figures = {
  commits: total("commits", "perSecond", 5),
  rollbacks: total("rollbacks", "perSecond", 2),
  statements: total("statements through gateways", "perSecond", 5),
  /** It is computed from `statementLoad` and `statements`, and isn't stored. */
  statementMs: { ...total("mean time of a statement", "milliseconds", 2), overNodes: "max" },
  /** The seconds that statements have taken in each second. */
  statementLoad: total("statements running at once", "count", 0.5),
  errors: total("failed statements", "perSecond", 1),
  clients: total("clients of gateways", "count", 10),
  waitingClients: { ...peak("clients waiting for a connection", "count", 2), overNodes: "sum" },
  connections: total("connections to PostgreSQL", "count", 10),
  activeSessions: total("active sessions", "count", 2),
  idleInTransaction: total("sessions idle in a transaction", "count", 1),
  lockWaits: { ...peak("sessions waiting for a lock", "count", 2), overNodes: "sum" },
  lockWaitSeconds: peak("longest wait for a lock", "seconds", 2),
  deadlocks: total("deadlocks", "perSecond", 0.01),
  transactionSeconds: peak("oldest transaction", "seconds", 20),
  xminAge: peak("transactions that vacuum is held back by", "count", 10_000),
  rowsRead: total("rows read", "perSecond", 10_000),
  rowsWritten: total("rows written", "perSecond", 50),
  readBytes: total("reads outside shared buffers", "bytesPerSecond", 2 ** 20),
  walBytes: total("WAL written", "bytesPerSecond", 2 ** 18),
  tempBytes: total("temporary files written", "bytesPerSecond", 2 ** 18),
  lagBytes: peak("replication lag", "bytes", 2 ** 24),
  lagSeconds: peak("replication lag in time", "seconds", 2),
  diskFreeBytes: { ...total("free disk space", "bytes", 2 ** 28), overNodes: "min" },
  xidAge: peak("transaction id age", "count", 50_000_000),
} as const satisfies Record<string, FigureInfo>;

export type Figure = keyof typeof figures;
export const figureNames = Object.keys(figures) as readonly Figure[];

/** A sample covers this long. Samples begin at multiples of it, so those of all nodes cover the same periods. */
export const sampleMs = 15_000;
