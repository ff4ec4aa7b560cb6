/**
 * Pure: what may go into a support bundle. Each function keeps what a list allows and withholds everything else, so a
 * field that a later change adds is withheld until somebody has decided that it holds no secret and no row data.
 */
import { getSystemErrorMap } from "node:util";
import { parseRecord } from "../status/log-lines.ts";
import { knownPartOf } from "./postgres-messages.ts";

export const withheld = "(withheld)";

const setOf = (words: string): ReadonlySet<string> => new Set(words.trim().split(/\s+/));

/** Fields that hold a name, a state, a time, a version or a WAL position. */
const nameFields = setOf(`
  address appliedLsn application at by check child cluster code cohort commitLsn component condition
  blockedBy countedSince database
  fingerprint flushedLsn from gateway gateways host id ignored incarnation installed kind label leader level link method
  mode name node nodes object occasion orchestrator phase policy postgres receivedLsn region role row segment severity shard
  shards sidecar signal since slot source sql startedAt state stoppedAt stops table time to type unit until use user waitEvent zone
`);

/** In the log of a program that moves data, these might hold a part of a row. */
const clusterFields = setOf(
  "action before coordinator joined operator position request systemIdentifier warning",
);

/** Fields that hold an object with a name for each node. */
const byNodeFields = setOf("incarnations leaders");

/** Fields that hold a normalised statement, which has no constants. */
const queryFields = setOf("query lastQuery waitingQuery");

/** Fields that hold a sentence of ours, which may go on with the message of another program. */
const sentenceFields = setOf(`
  advice alarms cause error hears how lastError lastExit mend message msg outcome problem reason step summary text todo warnings what why
`);

/** In a log, other numbers may be values from a row. */
const numberFields = /^(pid|term|rank|version|port|worker|lostLines|clients|seconds)$|(Ms|Pid|Term|Bytes)$/;

/** Parts of our own sentences that have quotes or colons, and no values: a command, a name, a time of day or a port. */
const harmless = String.raw`(?<=\w)'|"quorate [a-z -]+"|\b(?:role|database|application) "[\w .-]*"|(?<=\d):(?=\d)`;
const firstClause = new RegExp(String.raw`^(?:${harmless}|[\w ,.;()%/#-])*`);
const allClauses = new RegExp(String.raw`^(?:${harmless}|[\w ,.;()%/#:-])*`);
/** The capitals that begin an alarm, and the name of a node or of a part before a message. */
const labels =
  /^(?:(?:[A-Z][A-Z ]+(?: on [\w-]+)?|[a-z\d]*\d|backups|writers stuck|clients stuck|clients wait): )*/;
const systemErrors = [...getSystemErrorMap().values()];
const systemCalls = "accept|bind|connect|getaddrinfo|kill|listen|read|shutdown|spawn|write";
const systemCodes = ["ENOTFOUND", ...systemErrors.map(([code]) => code)].join("|");
/** How Node reports an error of the operating system. The words are listed, because a function's error can look alike. */
const systemError = new RegExp(
  String.raw`^(?:(?:${systemCalls}) (?:${systemCodes})(?: (?:\d{1,3}\.){3}\d{1,3}:\d{1,5})?$|` +
    `(?:${systemErrors.map(([code, text]) => `${code}: ${text.replace(/[^\w ]/g, "\\$&")}`).join("|")})(?=, ))`,
);

/** What another program has said, if it is one of the known messages. */
const knownWords = (text: string): string | undefined => systemError.exec(text)?.[0] ?? knownPartOf(text);

/**
 * Our messages put what others have said after a colon or into quotes, and so does PostgreSQL with values. This keeps
 * the plain words before that, and a known message after it. `keepsReasons` goes on past colons, for texts that can't
 * quote the result of a client's SQL.
 */
export function ownWords(text: string, keepsReasons = false): string {
  const [label = ""] = labels.exec(text) ?? [];
  const kept = label + ((keepsReasons ? allClauses : firstClause).exec(text.slice(label.length))?.[0] ?? "");
  const rest = text.slice(kept.length);
  if (rest === "") {
    return text;
  }
  if (rest.startsWith(": ")) {
    const known = knownWords(rest.slice(2));
    return known === undefined ? `${kept} …` : `${kept}: ${known}`;
  }
  // A word that is cut in the middle may be the first part of an email address, or a URL up to its password.
  return `${kept.slice(0, kept.lastIndexOf(" ") + 1)}…`;
}

type Rules = {
  readonly keepsReasons?: boolean;
  readonly isLog?: boolean;
  /** The log is that of a program which doesn't read rows. */
  readonly isOfCluster?: boolean;
};

/** A copy of a JSON value with only the allowed texts. */
export function shareable(value: unknown, rules: Rules = {}, field = ""): unknown {
  if (Array.isArray(value)) {
    return value.map((each) => shareable(each, rules, field));
  }
  if (typeof value === "object" && value !== null) {
    return Object.fromEntries(
      Object.entries(value).map(([key, each]) => [
        key,
        shareable(each, rules, byNodeFields.has(field) ? "node" : key),
      ]),
    );
  }
  if (typeof value === "number") {
    return rules.isLog && !rules.isOfCluster && !numberFields.test(field) ? withheld : value;
  }
  if (typeof value !== "string") {
    return value;
  }
  const isName = nameFields.has(field) || (rules.isOfCluster && clusterFields.has(field));
  if (isName && /^[\w .,:/@()+[\]-]{0,200}$/.test(value)) {
    return value;
  }
  if (queryFields.has(field) && rules.isLog !== true) {
    return value;
  }
  return sentenceFields.has(field) ? ownWords(value, rules.keepsReasons) : withheld;
}

/** These programs see the states of nodes and processes, and neither statements nor rows. */
const withoutData = setOf("orchestrator supervisor");

/** An error's message may quote a row, so it is kept only if it is a known one, or if the program sees no rows. */
function shareableError(error: unknown, seesNoRows: boolean): unknown {
  if (typeof error !== "object" || error === null) {
    return withheld;
  }
  const { type, code, message, stack, cause } = error as Record<string, unknown>;
  const places = String(stack).match(/(?<=^ {4}at .{0,300}\/)[\w-]+\.[jt]s:\d+(?=:\d+\)?$)/gm);
  return {
    ...(shareable({ type, code }) as object),
    message: seesNoRows ? ownWords(String(message), true) : (knownWords(String(message)) ?? withheld),
    ...(places !== null && { places }),
    ...(cause !== undefined && { cause: shareableError(cause, seesNoRows) }),
  };
}

/** Returns undefined for a line that is no record of ours, such as the output of a program that we have started. */
export function shareableRecord(line: string): object | undefined {
  const record = parseRecord(line);
  if (record === undefined || record["component"] === "postgres") {
    return undefined;
  }
  const seesNoRows = withoutData.has(String(record["component"]));
  const isOfCluster = seesNoRows || record["component"] === "sidecar";
  // A sidecar passes on the errors of jobs and workflows, but not in its notes about a term.
  const rules = { isLog: true, isOfCluster, keepsReasons: seesNoRows || (isOfCluster && "term" in record) };
  return Object.fromEntries(
    Object.entries(record).map(([key, value]) => {
      if (key === "err" || key === "error") {
        return [key, shareableError(value, seesNoRows)];
      }
      // Only the message itself is known to begin with our own words.
      const isForeign = !rules.keepsReasons && key !== "msg" && sentenceFields.has(key);
      return [key, isForeign ? (knownWords(String(value)) ?? withheld) : shareable(value, rules, key)];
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
  const isKnown = /^((quorate|quorate_disk|pooler|pg_stat_statements|auto_explain)\.)?\w+$/.test(name);
  const isPlain = /^(on|off|true|false|-?[\d.]+ ?([kMGT]?B|us|ms|s|min|h|d)?)$/.test(value);
  return (isKnown && isPlain) || wordSettings.has(name.toLowerCase()) ? value : withheld;
}

const labelNames = setOf(`
  action check cluster code copy database gateway kind le major method minor mode node orchestrator outcome patch postgres quantile query reason request
  result role row severity shard slot space state status table transport type user version worker zone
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
