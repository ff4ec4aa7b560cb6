/**
 * Postgres's archive_command, as a shell script. Pure.
 *
 * The script never touches the repository, and never blocks on a process that does. So it can keep archive.limitBytes,
 * and let Postgres stop, whatever the repository does. What went wrong, and that WAL was dropped, is left in files for
 * the sidecar, which says it in status.
 */
// biome-ignore-all lint/suspicious/noTemplateCurlyInString: they are the shell's
import { type BackupConfig, leastLimitBytes } from "@quorate/config/backup-config.ts";
import type { BackupPaths } from "./pgbackrest-conf.ts";
import { processesFor } from "./processes.ts";
import { defaultSegmentBytes } from "./wal-archive.ts";

export function shellQuote(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}

/** For archive_command and restore_command, in which % begins a placeholder. */
export const commandWord = (text: string): string => shellQuote(text).replaceAll("%", "%%");

/** pgBackRest's own for a host that doesn't answer. */
export const noAnswerExitCode = 49;

/** A push that takes longer raises an alarm, and goes on. */
const lateSeconds = 20;
/** A push that takes longer doesn't hold up a stop. The next start, or the next leader, archives the segment. */
const stopSeconds = 3;

export const limitSegments = ({ archive }: BackupConfig): number =>
  Math.floor((archive.limitBytes ?? leastLimitBytes) / defaultSegmentBytes);

/**
 * `has_room DIRECTORY` succeeds if more WAL than the limit may wait there. WAL must be dropped before PostgreSQL refuses
 * writes, and only the next checkpoint frees its space, so this leaves a margin. What can't be measured counts as full.
 */
function roomLines({ archive }: BackupConfig): string[] {
  if (archive.limitBytes !== undefined) {
    return ["has_room() { false; }"];
  }
  return [
    "has_room() {",
    `  minimum=$(sed -n "s/^quorate_disk.min_free = '\\(.*\\)'/\\1/p" quorate.conf 2>/dev/null | tail -n 1)`,
    "  case $minimum in *[0-9]) minimum=${minimum}MB ;; esac",
    '  minimum=$(echo "$minimum" | tr -d "B " | tr k K | numfmt --from=iec 2>/dev/null) || return 1',
    `  free=$(stat --file-system --format='%a * %S' -- "$1") || return 1`,
    `  [ $(($free)) -gt $((2 * minimum + ${leastLimitBytes})) ]`,
    "}",
  ];
}

/**
 * Beyond the limit the queue is cut to half of it. Each drop ends the pushes under way, so a queue that stayed at the
 * limit would never shrink.
 */
export function limitLines(config: BackupConfig): string[] {
  const maxSegments = limitSegments(config);
  return [
    ...roomLines(config),
    "is_over_limit() {",
    '  set -- "${wal%/*}"/archive_status/*.ready',
    `  [ $# -le ${maxSegments} ] || has_room "\${wal%/*}" || return 0`,
    '  [ -e "$dropping" ] || return 1',
    `  [ $# -le ${Math.floor(maxSegments / 2)} ] || return 0`,
    '  rm -f "$dropping"',
    "  return 1",
    "}",
    "drop() {",
    "  end_pushes",
    "  unlist",
    '  true > "$dropping"',
    `  printf '%s\\n' "$wal" > "$dropped"`,
    `  echo "dropped WAL file '\${wal##*/}': more than ${maxSegments} segments waited for the repository" >&2`,
    "  exit 0",
    "}",
  ];
}

/**
 * Postgres overwrites a segment that it no longer needs, so a push that wakes up later would store other bytes under
 * that name. An asynchronous push leaves its parent and closes its files: only its environment tells whose it is.
 * A killed process that hangs in the kernel (state D) stays, but does nothing more.
 */
const processLines: readonly string[] = [
  "end_pushes() {",
  '  for file in $(grep -lszxF -- "$mark" /proc/[0-9]*/environ); do',
  "    pid=${file#/proc/}",
  '    kill -KILL "${pid%/environ}" 2>/dev/null && echo "${pid%/environ}" >> "$killed"',
  "  done",
  "}",
  "killed_push_hangs() {",
  '  [ -e "$killed" ] || return 1',
  "  while read -r pid; do",
  `    ! grep -qs '^State:.D' "/proc/$pid/status" || return 0`,
  '  done < "$killed"',
  '  rm -f "$killed"',
  "  return 1",
  "}",
];

/** Postgres's archiver ends at a code above 125, instead of trying twice more. */
const waitLines: readonly string[] = [
  "postgres_ends() {",
  '  [ -n "$postmaster" ] || return 1',
  '  kill -0 "$postmaster" 2>/dev/null || return 0',
  `  [ $ticks -ge ${stopSeconds * 100} ] && grep -qs '^stopping' postmaster.pid`,
  "}",
  "# One tick is 10 ms.",
  "pause() {",
  "  if [ $ticks -lt 50 ]; then sleep 0.01; ticks=$((ticks + 1)); return; fi",
  "  sleep 0.25",
  "  ticks=$((ticks + 25))",
  "  ! is_over_limit || drop",
  "  ! postgres_ends || { end_pushes; exit 126; }",
  `  [ $ticks -ne ${lateSeconds * 100} ] || printf '%s\\n' ${noAnswerExitCode} "archiving has had no answer for ${lateSeconds} s" > "$error"`,
  "}",
];

/** So many segments make a backlog. Below, one process is quicker than several that have to be started first. */
const backlogSegments = 4;

/** Several processes work off a backlog. What they have pushed ahead is asked for in the same way, or it is pushed twice. */
function backlogLines(config: BackupConfig): string[] {
  if (config.archive.async !== undefined || processesFor(config).archive === 1) {
    return ["backlog="];
  }
  return [
    "backlog=",
    'set -- "$view"/archive_status/*.ready',
    "# The mark lasts until the next batch: the last segments of this one may be under way already.",
    `[ $# -lt ${backlogSegments} ] || true 2>/dev/null > "$view/async"`,
    '[ ! -e "$view/async" ] && [ ! -e "$pushed" ] || backlog=--archive-async',
  ];
}

export const viewLines: readonly string[] = [
  "# An asynchronous push reads ahead beside its segment. Only in this directory is all of that committed and sound.",
  "view=pg_wal/archive_status/checked",
  'checked="$view/${wal##*/}"',
];

export const unlistLines: readonly string[] = [
  "# Postgres may overwrite a segment that we are done with, so no push must find it any more.",
  'unlist() { rm -f "$view/archive_status/${wal##*/}.ready" "$checked"; }',
];

/** The script that has called this one keeps the limit, and knows when all are done with the segment. */
const calledLines: readonly string[] = ["way=$2", "unlist() { true; }", "is_over_limit() { false; }"];

/**
 * Until the repository has a place for us, a failure is no news: Postgres comes back.
 * `isCalled`: by the script of shared-archive.ts. Then "end" as the second argument only ends the pushes under way, and
 * with "alone" nothing is read ahead.
 */
export function pushScript(
  config: BackupConfig,
  stanza: string,
  paths: BackupPaths,
  isCalled = false,
): string {
  const options = `--config=${shellQuote(paths.conf)} --stanza=${shellQuote(stanza)}`;
  const values = {
    mark: `QUORATE_ARCHIVE_PUSH=${paths.root}`,
    ready: paths.readyFile,
    error: paths.errorFile,
    dropped: paths.droppedFile,
    dropping: `${paths.root}/push.dropping`,
    killed: `${paths.root}/push.killed`,
    said: `${paths.root}/push.output`,
  };
  return [
    "#!/bin/sh",
    "# archive_command. Written by the sidecar.",
    "wal=$1",
    ...Object.entries(values).map(([name, value]) => `${name}=${shellQuote(value)}`),
    "ticks=0",
    ...viewLines,
    "postmaster=",
    "[ ! -e postmaster.pid ] || read -r postmaster < postmaster.pid",
    ...(isCalled ? calledLines : [...unlistLines, ...limitLines(config)]),
    ...processLines,
    ...waitLines,
    "trap 'end_pushes; exit 126' INT QUIT TERM",
    isCalled ? '[ "$way" != end ] || { end_pushes; exit 0; }' : "! is_over_limit || drop",
    "while killed_push_hangs; do pause; done",
    "# A full disk must not keep WAL from being archived.",
    'rm -f "$said"',
    'true 2>/dev/null > "$said" || said=/dev/null',
    `pushed=${shellQuote(`${paths.spool}/archive/${stanza}/out/`)}"\${wal##*/}.ok"`,
    ...backlogLines(config),
    "# stanza-create may hold the lock of an asynchronous push, which would then wait a minute for nothing.",
    '[ -e "$ready" ] || backlog=--no-archive-async',
    ...(isCalled ? ['[ "$way" != alone ] || backlog=--no-archive-async'] : []),
    'if [ -e "$checked" ]; then set -- $backlog "$checked"; else set -- --no-archive-async "$wal"; fi',
    `env "$mark" ${shellQuote(config.pgbackrest)} ${options} archive-push "$@" > "$said" 2>&1 &`,
    "push=$!",
    "while kill -0 $push 2>/dev/null; do pause; done",
    "wait $push",
    "code=$?",
    // Postgres is done with the segment if another repository takes it.
    ...(isCalled ? ["[ $code -eq 0 ] || end_pushes"] : []),
    '[ $code -eq 0 ] || [ -e "$ready" ] || exit 1',
    '[ ! -s "$said" ] || cat "$said" >&2',
    "if [ $code -eq 0 ]; then",
    "  unlist",
    "  # Or the segment would count as pushed when it is archived again after a loss.",
    '  [ ! -e "$pushed" ] || rm -f "$pushed"',
    '  [ ! -e "$error" ] || rm -f "$error"',
    "else",
    '  { echo "$code"; cat "$said"; } > "$error"',
    "fi",
    "exit $code",
    "",
  ].join("\n");
}
