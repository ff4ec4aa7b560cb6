/**
 * Pure: what may go into a support bundle. Each function keeps what a list allows and withholds everything else, so a
 * field that a later change adds is withheld until somebody has decided that it holds no secret and no row data.
 */
import { parseRecord } from "../status/log-lines.ts";

export const withheld = "(withheld)";

const setOf = (words: string): ReadonlySet<string> => new Set(words.trim().split(/\s+/));

/** Fields that hold a name, a state, a time, a version or a WAL position. */
const nameFields = setOf(`
  address appliedLsn application at by check child cluster code cohort commitLsn component condition
  blockedBy countedSince database
  fingerprint flushedLsn from gateway gateways host id ignored incarnation installed kind label leader level link method
  mode name node nodes object orchestrator phase policy postgres receivedLsn region role row segment severity shard
  shards sidecar signal since slot source sql startedAt state stoppedAt stops table time to type unit until use user waitEvent zone
`);

/** Fields that hold a normalised statement, which has no constants. */
const queryFields = setOf("query lastQuery waitingQuery");

/** Fields that hold a sentence of ours, which may go on with the message of another program. */
const sentenceFields = setOf(`
  advice alarms cause error hears how lastExit message msg outcome problem reason step summary text todo warnings what why
`);

/** In a log, other numbers may be values from a row. */
const numberFields = /^(pid|term|rank|version|port|worker|lostLines|clients|seconds)$|(Ms|Pid|Term|Bytes)$/;

/**
 * Our messages put what others have said after a colon or into quotes, and so does PostgreSQL with values. This keeps
 * the plain words before that. `keepsReasons` goes on past colons, for programs that never run a client's SQL.
 */
export function ownWords(text: string, keepsReasons = false): string {
  const plain = keepsReasons ? /^(?:[\w ,.;:()%/-]|(?<=\w)')*/ : /^(?:[\w ,.;%-]|(?<=\w)')*/;
  // The capitals that begin an alarm, and the name of a node or of a part before a message, are labels.
  const [label = ""] = /^(?:(?:[A-Z][A-Z ]+|[a-z\d]*\d|backups): )*/.exec(text) ?? [];
  const kept = label + (plain.exec(text.slice(label.length))?.[0] ?? "");
  return kept.length === text.length ? text : `${kept.trimEnd()} …`.trimStart();
}

type Rules = { readonly keepsReasons?: boolean; readonly isLog?: boolean };

/** A copy of a JSON value with only the allowed texts. */
export function shareable(value: unknown, rules: Rules = {}, field = ""): unknown {
  if (Array.isArray(value)) {
    return value.map((each) => shareable(each, rules, field));
  }
  if (typeof value === "object" && value !== null) {
    return Object.fromEntries(Object.entries(value).map(([key, each]) => [key, shareable(each, rules, key)]));
  }
  if (typeof value === "number") {
    return rules.isLog === true && !numberFields.test(field) ? withheld : value;
  }
  if (typeof value !== "string") {
    return value;
  }
  if (nameFields.has(field) && /^[\w .,:/@()+[\]-]{0,200}$/.test(value)) {
    return value;
  }
  if (queryFields.has(field) && rules.isLog !== true) {
    return value;
  }
  return sentenceFields.has(field) ? ownWords(value, rules.keepsReasons) : withheld;
}

/** These programs see the states of nodes and processes, and neither statements nor rows. */
const withoutData = setOf("orchestrator supervisor");

/** Of an error, only its kind and the places in the source are kept. Its message may quote a row. */
function shareableError(error: unknown): unknown {
  if (typeof error !== "object" || error === null) {
    return withheld;
  }
  const { type, code, stack, cause } = error as Record<string, unknown>;
  const places = String(stack).match(/(?<=^ {4}at .{0,300}\/)[\w-]+\.[jt]s:\d+(?=:\d+\)?$)/gm);
  return {
    ...(shareable({ type, code }) as object),
    ...(places !== null && { places }),
    ...(cause !== undefined && { cause: shareableError(cause) }),
  };
}

/** Returns undefined for a line that is no record of ours, such as the output of a program that we have started. */
export function shareableRecord(line: string): object | undefined {
  const record = parseRecord(line);
  if (record === undefined || record["component"] === "postgres") {
    return undefined;
  }
  const rules = { isLog: true, keepsReasons: withoutData.has(String(record["component"])) };
  return Object.fromEntries(
    Object.entries(record).map(([key, value]) => {
      if (key === "err" || key === "error") {
        return [key, shareableError(value)];
      }
      // Only the message itself is known to begin with our own words.
      const isForeign = !rules.keepsReasons && key !== "msg" && sentenceFields.has(key);
      return [key, isForeign ? withheld : shareable(value, rules, key)];
    }),
  );
}

/** Settings of PostgreSQL whose value is a word or a list of names. Any other text may be a command or a password. */
const wordSettings = setOf(`
  archive_mode compute_query_id default_transaction_isolation huge_pages io_method log_destination log_min_messages
  log_statement log_timezone password_encryption pg_stat_statements.track quorate.read_proof recovery_init_sync_method
  shared_preload_libraries synchronous_commit timezone track_functions wal_compression wal_level wal_sync_method
`);

/** A setting with a dot in its name may be an application's own, and then even a number may be a secret. */
export function shareableSetting(name: string, value: string): string {
  const isKnown = /^((quorate|pg_stat_statements|auto_explain)\.)?\w+$/.test(name);
  const isPlain = /^(on|off|true|false|-?[\d.]+ ?([kMGT]?B|us|ms|s|min|h|d)?)$/.test(value);
  return (isKnown && isPlain) || wordSettings.has(name.toLowerCase()) ? value : withheld;
}

const labelNames = setOf(`
  action check cluster code copy database gateway kind le method mode node outcome postgres quantile query reason request
  result role row severity shard slot state status table type version zone
`);

/** Prometheus's text format. The value of a label that isn't listed becomes a number, so that series stay distinct. */
export function shareableMetrics(text: string): string {
  const numbers = new Map<string, number>();
  return text.replace(/(?<=[{,])(\w+)="((?:[^"\\]|\\.)*)"/g, (pair, name: string, value: string) => {
    if (labelNames.has(name)) {
      return pair;
    }
    numbers.set(value, numbers.get(value) ?? numbers.size + 1);
    return `${name}="withheld ${numbers.get(value)}"`;
  });
}
