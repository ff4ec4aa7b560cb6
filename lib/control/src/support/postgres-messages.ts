/**
 * Pure: the messages of PostgreSQL's log that may go into a support bundle. That log quotes statements, parameters and
 * rows, and a function can write anything into it. So a message is kept only if it has one of the forms below. A
 * function can also imitate those, so the names and numbers in a message are kept only if the server has written it.
 */

/**
 * `%s` stands for any text, which is left out. The other placeholders may be kept: `%d` is a number or a WAL position,
 * `%n` a name, `%m` an error of the operating system, and `%t` the rest of a line that holds only the server's figures.
 */
const forms = `
starting PostgreSQL %t
listening on %s
database system is %t
database system was %t
the database system is %t
received %n shutdown request
received SIGHUP, reloading configuration files
parameter "%n" changed to %s
parameter "%n" cannot be changed without restarting the server
invalid value for parameter "%n": %s
configuration file %s contains errors%s
aborting any active transactions
shutting down
terminating any other active server processes
%s (PID %d) was terminated by signal %d: %s
%s (PID %d) exited with exit code %d
entering standby mode
registered custom resource manager "%n" with ID %d
specified neither "primary_conninfo" nor "restore_command"
replication slot synchronization requires "primary_conninfo" to be set
slot sync worker started
WAL receiver process shutdown requested
starting backup recovery with %t
completed backup recovery with %t
redo starts at %d
redo done at %t
consistent recovery state reached at %d
recovery restart point at %d
recovery has paused
recovery aborted because of insufficient parameter settings
recovery still waiting after %t
started streaming WAL from primary at %d on timeline %d
restarted WAL streaming at %d on timeline %d
replication terminated by primary server
fetching timeline history file for timeline %d from primary server
new target timeline is %d
selected new timeline ID: %d
archive recovery complete
archive command failed with exit code %d
restored log file "%n" from archive
waiting for WAL to become available at %d
invalid record length at %t
requested WAL segment %n has already been removed
could not connect to the primary server: %s
streaming replication receiver "%n" could not connect to the primary server: %s
could not receive data from WAL stream: %s
terminating walreceiver %t
terminating walsender process due to replication timeout
invalidating obsolete replication slot "%n"
checkpoint starting: %t
checkpoint complete: %t
restartpoint starting: %t
restartpoint complete: %t
checkpoints are occurring too frequently %t
automatic %n of table "%n"%s
automatic %n of table %s
automatic aggressive vacuum %s
skipping %n of %s --- lock not available
canceling autovacuum task
database "%n" must be vacuumed within %d transactions
process %d still waiting for %n on relation %d of database %d after %d ms
process %d still waiting for %n on transaction %d after %d ms
process %d still waiting for %n on %s after %d ms
process %d acquired %n on %s after %d ms
process %d detected deadlock while waiting for %n on %s after %d ms
Process holding the lock: %t
Processes holding the lock: %t
deadlock detected
duration: %d ms%s
temporary file: path %s, size %d
canceling statement due to statement timeout
canceling statement due to lock timeout
canceling statement due to user request
canceling statement due to conflict with recovery
terminating connection due to administrator command
terminating connection due to conflict with recovery
terminating connection due to idle-in-transaction timeout
terminating connection due to idle-session timeout
terminating connection due to transaction timeout
terminating connection due to unexpected postmaster exit
terminating connection because of crash of another server process
connection to client lost
unexpected EOF on client connection with an open transaction
could not receive data from client: %m
could not send data to client: %m
could not accept SSL connection: %s
could not fork new process for connection: %m
sorry, too many clients already
too many connections for %s
remaining connection slots are reserved for %s
password authentication failed for user %s
no pg_hba.conf entry for %s
permission denied for %s
permission denied to %s
out of memory
out of shared memory
could not %n file %s: %m
could not write to file %s: %m
invalid page in block %d of relation %s
page verification failed, calculated checksum %d but expected %d
could not serialize access due to %s
current transaction is aborted, commands ignored until end of transaction block
cannot execute %s in a read-only transaction
duplicate key value violates unique constraint "%n"
duplicate key value violates unique constraint %s
%s violates foreign key constraint %s
%s violates not-null constraint
%s violates check constraint %s
invalid input syntax for %s
syntax error at %s
relation %s does not exist
column %s does not exist
control listens on %s
cannot run with %s
runs with "%n" off
replay is limited to %d until a leader commits more
elected for term %d, waiting for the quorum
term %d is committed, leaving recovery
quiesce ended with the connection that asked for it
closed a connection to the control socket whose client does not read
refused a connection to the control socket
dropped logical replication slot "%n"
file %s is corrupt: %s
admits no new transactions
admits transactions
applied ruleset %d of term %d
begins term %d under rule %t
fenced at term %d
fetches the log of "%n" up to %d on timeline %d in term %d
follows "%n" in term %d
ruleset %d of term %d is durable, rule %t
wrote ruleset %d of term %d at %d, rule %t
resumes paused recovery to begin term %d
killed the server, because its disk hangs and its sidecar does not answer
node "%n" (life "%n") has less WAL than it has acknowledged, and does not count
two machines stream as node "%n" (life "%n"), and neither counts
terminating connection because this server no longer leads
WAL segment "%n" is sound again
the copy of WAL segment "%n" is damaged, too: %s
`;

const systemErrors =
  "No space left on device|Input/output error|Permission denied|No such file or directory|Read-only file system|" +
  "Disk quota exceeded|Too many open files|Cannot allocate memory|Resource temporarily unavailable|" +
  "Connection reset by peer|Connection timed out|Broken pipe";

const placeholders: Readonly<Record<string, string>> = {
  "%s": ".*?",
  "%d": "[\\dA-F./]+",
  "%n": "[\\w.-]+",
  "%m": systemErrors,
  "%t": "[\\w ,;:=%()./+~@-]*",
};

const patterns = forms
  .trim()
  .split("\n")
  .map((form) => {
    const parts = form.split(/(%[sdnmt])/);
    const source = parts.map((part) => `(${placeholders[part] ?? part.replace(/[^\w ]/g, "\\$&")})`).join("");
    return { parts, pattern: new RegExp(`^(?:quorate:? )?${source}$`) };
  });

const maxLength = 600;
const severity =
  /\b(DEBUG\d?|LOG|INFO|NOTICE|WARNING|ERROR|FATAL|PANIC|DETAIL|HINT|QUERY|CONTEXT|LOCATION|STATEMENT): {2}/;
/** These belong to the message before them. */
const additions: ReadonlySet<string> = new Set([
  "DETAIL",
  "HINT",
  "QUERY",
  "CONTEXT",
  "LOCATION",
  "STATEMENT",
]);
const knownDetail = /^Process(es)? holding/;
/** The default `log_line_prefix` of a process without a client has no role and no database. */
const withoutClient = /^[\d :.-]+ [\w+-]+ \[\d+\] $/;
/** What the server itself says that it was doing. Any other context may be that of a function. */
const serversContext = /^(while [a-z]+ |WAL redo at |automatic [a-z]+ of |COPY )/;

function keptOf(message: string, isServers: boolean): string | undefined {
  const text = message.slice(0, maxLength).replace(/ at character \d+$/, "");
  const hidden = isServers ? /^%s$/ : /^%[sdnt]$/;
  for (const { parts, pattern } of patterns) {
    const found = pattern.exec(text);
    if (found !== null) {
      return parts.map((part, at) => (hidden.test(part) ? "…" : found[at + 1])).join("");
    }
  }
  return undefined;
}

/** For a message that a function may have written: the words of its form, or undefined if it isn't listed. */
export const knownPartOf = (message: string): string | undefined => keptOf(message, false);

/** A line that has a severity. `at` is its position in the log. */
type Part = { at: number; prefix: string; label: string; text: string; hasMoreLines: boolean };
/** A message, followed by its additions. */
type Entry = [Part, ...Part[]];

function entriesOf(lines: readonly string[]): Entry[] {
  const entries: Entry[] = [];
  for (const [at, line] of lines.entries()) {
    const last = entries.at(-1);
    const start = line.slice(0, maxLength);
    const found = severity.exec(start);
    if (line.startsWith("\t")) {
      Object.assign(last?.at(-1) ?? {}, { hasMoreLines: true });
    } else if (found !== null) {
      const [all, label = ""] = found;
      const [prefix, text] = [start.slice(0, found.index), start.slice(found.index + all.length)];
      const part = { at, prefix, label, text, hasMoreLines: false };
      if (additions.has(label)) {
        last?.push(part);
      } else {
        entries.push([part]);
      }
    }
  }
  return entries;
}

/**
 * A function's message has a CONTEXT, unless `log_error_verbosity` is terse, which a role, a database or a session can
 * choose. So the lack of a context proves nothing, except beside a detail or a hint, which that setting suppresses too.
 * Processes without a client include workers that run functions, but for those extension/src/clients/log_context.c adds
 * a context.
 */
function authorOf([message, ...rest]: Entry): "server" | "function" | "unknown" {
  const context = rest.find(({ label }) => label === "CONTEXT");
  if (context === undefined) {
    const isComplete = rest.some(({ label }) => label === "DETAIL" || label === "HINT");
    return isComplete || withoutClient.test(message.prefix) ? "server" : "unknown";
  }
  if (context.text.endsWith(" at RAISE")) {
    return "function";
  }
  return !context.hasMoreLines && serversContext.test(context.text) ? "server" : "unknown";
}

/** Returns for each line the process, the severity and what may be told of the message, or undefined if it is left out. */
export function shareablePostgresLog(lines: readonly string[]): (string | undefined)[] {
  const kept: (string | undefined)[] = lines.map(() => undefined);
  for (const entry of entriesOf(lines)) {
    const [message, ...rest] = entry;
    const author = authorOf(entry);
    const isServers = author === "server";
    const details = rest.filter(
      ({ label, text }) => isServers && label === "DETAIL" && knownDetail.test(text),
    );
    for (const { at, prefix, label, text } of [message, ...details]) {
      const known = author === "function" ? undefined : keptOf(text, isServers);
      kept[at] = `${/\[\d+\]/.exec(prefix)?.[0] ?? "[?]"} ${label}:  ${known ?? "(withheld)"}`;
    }
  }
  return kept;
}
