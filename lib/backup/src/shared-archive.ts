/**
 * Postgres's archive_command for several repositories, as a shell script. Pure.
 *
 * pgBackRest's own way needs all of them for each segment, so one that is down would stop the others. Here each has a
 * script of its own (archive-command.ts), and they run side by side. A segment is archived when one repository has it.
 * For each that has failed or is late, a copy goes into that one's queue, from which the sidecar pushes it. A repository
 * with a queue is asked only when no other one takes the segment. If none does, WAL waits in pg_wal as usual.
 */
// biome-ignore-all lint/suspicious/noTemplateCurlyInString: they are the shell's
import type { BackupConfig } from "@quorate/config/backup-config.ts";
import { limitLines, limitSegments, shellQuote, unlistLines, viewLines } from "./archive-command.ts";
import type { BackupPaths } from "./pgbackrest-conf.ts";

/** One tick is 10 ms. So long the others are waited for, when one repository has the segment. */
const graceTicks = 500;
/** The same while a backlog grows: a slow repository must not set the pace. */
const hurriedTicks = 50;
/** While only repositories that hang are left, the others are tried again so often. */
const retryTicks = 500;

/** A copy, and no link: Postgres overwrites its segments. One that can't be made is a gap in that repository only. */
function queueLines(maxSegments: number): string[] {
  return [
    "is_behind() {",
    '  set -- "$1"/*',
    '  [ -e "$1" ]',
    "}",
    "enqueue() {",
    "  queue=$1 note=$2",
    '  set -- "$queue"/*',
    `  while [ $# -ge ${maxSegments} ] && ! has_room "$queue"; do`,
    '    rm -f "$1"',
    `    printf '%s\\n' "$1" 2>/dev/null > "$note"`,
    `    echo "dropped WAL file '$1': more than ${maxSegments} segments waited for one repository" >&2`,
    "    shift",
    "  done",
    '  cp -- "$wal" "$queue/.new" && sync -- "$queue/.new" && mv -- "$queue/.new" "$queue/${wal##*/}" && sync -- "$queue" && return',
    '  rm -f "$queue/.new"',
    `  printf '%s\\n' "$wal" 2>/dev/null > "$note"`,
    "}",
  ];
}

/** `all`: the first repository comes first. */
export function sharedPushScript(
  config: BackupConfig,
  all: readonly [BackupPaths, ...BackupPaths[]],
): string {
  const maxSegments = limitSegments(config);
  const each = (lines: (at: number, paths: BackupPaths) => string | string[]): string[] =>
    all.flatMap((paths, at) => lines(at, paths));
  return [
    "#!/bin/sh",
    "# archive_command. Written by the sidecar.",
    "wal=$1",
    `dropped=${shellQuote(all[0].droppedFile)}`,
    `dropping=${shellQuote(`${all[0].root}/push.dropping`)}`,
    ...each(
      (at, { ownPushScript, queue }) =>
        `push${at}=${shellQuote(ownPushScript)} queue${at}=${shellQuote(queue)} pid${at}= has${at}=`,
    ),
    "ticks=0 last_tick= code=1 asked_all=",
    ...viewLines,
    ...unlistLines,
    ...limitLines(config),
    ...queueLines(maxSegments),
    "begin() {",
    ...each((at) => [
      `  if [ -n "$pid${at}" ]; then true`,
      `  elif ! is_behind "$queue${at}"; then "$push${at}" "$wal" & pid${at}=$!`,
      `  elif [ -n "$asked_all" ]; then "$push${at}" "$wal" alone & pid${at}=$!`,
      "  fi",
    ]),
    "}",
    "reap() {",
    ...each((at) => [
      `  if [ -n "$pid${at}" ] && ! kill -0 $pid${at} 2>/dev/null; then`,
      `    if wait $pid${at}; then has${at}=1; else code=$?; fi`,
      `    pid${at}=`,
      "  fi",
    ]),
    "}",
    "end_late() {",
    ...each(
      (at) =>
        `  [ -z "$pid${at}" ] || { kill -TERM $pid${at}; wait $pid${at} && has${at}=1; pid${at}=; } 2>/dev/null`,
    ),
    "}",
    "end_pushes() {",
    "  end_late",
    ...each((at) => `  "$push${at}" "$wal" end`),
    "}",
    "grace() {",
    '  set -- "${wal%/*}"/archive_status/*.ready',
    `  if [ $# -gt ${Math.floor(maxSegments / 4)} ]; then last_tick=$((ticks + ${hurriedTicks})); else last_tick=$((ticks + ${graceTicks})); fi`,
    "}",
    "trap 'end_pushes; exit 126' INT QUIT TERM",
    "! is_over_limit || drop",
    "begin",
    "while true; do",
    "  reap",
    `  runs="${each((at) => `$pid${at}`).join("")}"`,
    `  if [ -n "${each((at) => `$has${at}`).join("")}" ]; then`,
    '    [ -n "$last_tick" ] || grace',
    '    [ -n "$runs" ] && [ $ticks -lt $last_tick ] || break',
    "  elif [ $code -gt 125 ]; then",
    "    end_pushes",
    "    exit 126",
    '  elif [ -z "$runs" ] && [ -n "$asked_all" ]; then',
    "    exit $code",
    `  elif [ -z "$runs" ] || [ $((ticks % ${retryTicks})) -eq ${retryTicks - 25} ]; then`,
    "    ! is_over_limit || drop",
    "    asked_all=1",
    "    begin",
    "  fi",
    "  if [ $ticks -lt 50 ]; then sleep 0.01; ticks=$((ticks + 1)); else sleep 0.25; ticks=$((ticks + 25)); fi",
    "done",
    "end_late",
    ...each(
      (at, { droppedFile }) => `[ -n "$has${at}" ] || enqueue "$queue${at}" ${shellQuote(droppedFile)}`,
    ),
    "unlist",
    "exit 0",
    "",
  ].join("\n");
}
