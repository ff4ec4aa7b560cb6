/*-------------------------------------------------------------------------
 *
 * wal_check.c
 *	  Could recovery read this WAL segment?
 *
 * Checks the page headers, the chain of records, and the checksum of each
 * record that has a byte in the segment.  So it also reads the ends of the
 * neighbours, as far as they are still there.  If a record that crosses a
 * boundary is wrong, nothing tells on which side, and both segments fail.
 *
 * XLogReader would hold each record in memory twice, and a record may have a
 * gigabyte.  This reads in a stream and decodes nothing.
 *
 * Processes: the archiver.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "access/timeline.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "catalog/pg_control.h"
#include "port/pg_crc32c.h"
#include "storage/fd.h"

#include "backup/wal_check.h"

#define CHUNK_SIZE	(16 * XLOG_BLCKSZ)

typedef struct Reader
{
	WalCheck   *check;
	const char *file;			/* under test, and its number */
	XLogSegNo	segno;
	const char *copies;			/* directory that is searched first, or NULL */

	int			fd;
	XLogSegNo	open_segno;
	TimeLineID	open_tli;
	char	   *chunk;
	XLogRecPtr	chunk_start;	/* PG_UINT64_MAX: it holds nothing */

	XLogRecPtr	pos;			/* of the next byte */
	uint32		rest;			/* bytes of the record from there on */

	/* Why reading has stopped: */
	char	   *problem;
	bool		gone;			/* a neighbour isn't there any more */
	bool		overwritten;	/* the record was given up after a crash */
} Reader;

static bool
fail(Reader *r, const char *what, XLogRecPtr where)
{
	r->problem = psprintf("%s at %X/%X", what, LSN_FORMAT_ARGS(where));
	return false;
}

static bool
open_segment(Reader *r, XLogSegNo segno)
{
	XLogRecPtr	start = segno * wal_segment_size;
	char		neighbour[MAXFNAMELEN];
	const char *name = r->file;
	struct stat st;

	if (r->fd >= 0)
		CloseTransientFile(r->fd);
	r->fd = -1;
	r->open_segno = segno;

	/* A segment in which a timeline begins belongs to that timeline. */
	r->open_tli = tliOfPointInHistory(start + wal_segment_size - 1, r->check->history);
	if (segno != r->segno)
	{
		XLogFileName(neighbour, r->open_tli, segno, wal_segment_size);
		name = neighbour;
	}
	if (r->copies != NULL)
		r->fd = OpenTransientFile(psprintf("%s/%s", r->copies, name), O_RDONLY | PG_BINARY);
	if (r->fd < 0)
		r->fd = OpenTransientFile(psprintf(XLOGDIR "/%s", name), O_RDONLY | PG_BINARY);
	if (r->fd < 0 && errno == ENOENT && segno != r->segno)
	{
		r->gone = true;
		return false;
	}
	if (r->fd < 0 || fstat(r->fd, &st) != 0)
		return fail(r, psprintf("unreadable file (%m)"), start);
	return st.st_size == wal_segment_size || fail(r, "file of wrong size", start);
}

static bool
header_fits(Reader *r, XLogPageHeader header, XLogRecPtr page)
{
	XLogLongPageHeader first = (XLogLongPageHeader) header;
	bool		is_first = XLogSegmentOffset(page, wal_segment_size) == 0;
	uint16		either = XLP_FIRST_IS_CONTRECORD | XLP_FIRST_IS_OVERWRITE_CONTRECORD;
	List	   *history = r->check->history;

	return header->xlp_magic == XLOG_PAGE_MAGIC &&
		header->xlp_pageaddr == page &&
		(header->xlp_info & ~XLP_ALL_FLAGS) == 0 &&
		(header->xlp_info & either) != either &&
		((header->xlp_info & XLP_LONG_HEADER) != 0) == is_first &&
		header->xlp_tli <= r->open_tli &&
		header->xlp_tli >= tliOfPointInHistory(page - 1, history) &&
		tliInHistory(header->xlp_tli, history) &&
		(!is_first || (first->xlp_sysid == GetSystemIdentifier() &&
					   first->xlp_seg_size == wal_segment_size &&
					   first->xlp_xlog_blcksz == XLOG_BLCKSZ));
}

/* The byte at "pos", with the rest of its page; NULL if it can't be read. */
static char *
byte_at(Reader *r, XLogRecPtr pos)
{
	XLogRecPtr	start = pos - pos % CHUNK_SIZE;
	XLogSegNo	segno = pos / wal_segment_size;

	if (start != r->chunk_start)
	{
		r->chunk_start = PG_UINT64_MAX;
		if ((r->fd < 0 || segno != r->open_segno) && !open_segment(r, segno))
			return NULL;
		errno = EIO;			/* for a short read */
		if (pg_pread(r->fd, r->chunk, CHUNK_SIZE, XLogSegmentOffset(start, wal_segment_size)) != CHUNK_SIZE)
		{
			fail(r, psprintf("unreadable data (%m)"), start);
			return NULL;
		}
		r->chunk_start = start;
	}
	return r->chunk + (pos - start);
}

static XLogPageHeader
read_header(Reader *r, XLogRecPtr page)
{
	XLogPageHeader header = (XLogPageHeader) byte_at(r, page);

	if (header == NULL || header_fits(r, header, page))
		return header;
	fail(r, "wrong page header", page);
	return NULL;
}

/* Go over the next bytes of a record: copy them, add them to a sum, or not. */
static bool
advance(Reader *r, uint32 count, char *copy, pg_crc32c *crc)
{
	while (count > 0)
	{
		uint32		n;
		char	   *bytes;

		if (r->pos % XLOG_BLCKSZ == 0)
		{
			XLogPageHeader header = read_header(r, r->pos);

			if (header == NULL)
				return false;
			r->overwritten = (header->xlp_info & XLP_FIRST_IS_OVERWRITE_CONTRECORD) != 0;
			if (r->overwritten)
				return false;
			if ((header->xlp_info & XLP_FIRST_IS_CONTRECORD) == 0 || header->xlp_rem_len != r->rest)
				return fail(r, "wrong continuation of a record", r->pos);
			r->pos += XLogPageHeaderSize(header);
		}
		if ((bytes = byte_at(r, r->pos)) == NULL)
			return false;
		n = Min(count, XLOG_BLCKSZ - r->pos % XLOG_BLCKSZ);
		if (copy != NULL)
			copy = (char *) memcpy(copy, bytes, n) + n;
		if (crc != NULL)
			COMP_CRC32C(*crc, bytes, n);
		r->pos += n;
		r->rest -= n;
		count -= n;
	}
	return true;
}

/* The next record; "prev" is where the one before begins, if that is known. */
static bool
check_record(Reader *r, XLogRecPtr *prev)
{
	XLogRecord	record;
	XLogRecPtr	start;
	pg_crc32c	crc;
	char	   *length;

	if (r->pos % XLOG_BLCKSZ == 0)
	{
		XLogPageHeader header = read_header(r, r->pos);

		if (header == NULL)
			return false;
		if (header->xlp_info & XLP_FIRST_IS_CONTRECORD)
			return fail(r, "continuation of no record", r->pos);
		r->pos += XLogPageHeaderSize(header);
	}
	start = r->pos;

	/* Alignment keeps the length on the record's first page. */
	if ((length = byte_at(r, start)) == NULL)
		return false;
	memcpy(&r->rest, length, sizeof(uint32));
	if (r->rest < SizeOfXLogRecord)
		return fail(r, "wrong length of the record", start);

	INIT_CRC32C(crc);
	if (!advance(r, SizeOfXLogRecord, (char *) &record, NULL) || !advance(r, r->rest, NULL, &crc))
		return r->overwritten;
	COMP_CRC32C(crc, &record, offsetof(XLogRecord, xl_crc));
	FIN_CRC32C(crc);
	if (!EQ_CRC32C(crc, record.xl_crc))
		return fail(r, "wrong checksum of the record", start);
	if (XLogRecPtrIsInvalid(*prev) ? record.xl_prev >= start : record.xl_prev != *prev)
		return fail(r, "wrong link in the record", start);
	if (r->pos > r->check->committed)
		return fail(r, "record that is not committed", start);

	*prev = start;
	r->pos = MAXALIGN64(r->pos);
	if (record.xl_rmid == RM_XLOG_ID && (record.xl_info & ~XLR_INFO_MASK) == XLOG_SWITCH)
		r->pos = TYPEALIGN64(wal_segment_size, r->pos);
	return true;
}

/*
 * The record that the segment begins in can't be checked, for its start is
 * gone.  That was done with the segment before.
 */
static bool
skip_continuation(Reader *r, XLogRecPtr begin, uint32 rest)
{
	char	   *next;

	r->gone = false;
	r->pos = begin + SizeOfXLogLongPHD;
	r->rest = rest;
	if (!advance(r, rest, NULL, NULL))
		return r->overwritten;
	r->pos = MAXALIGN64(r->pos);

	/* It may have been the record that closes the segment. */
	if (rest < SizeOfXLogRecord && (next = byte_at(r, r->pos)) != NULL && *(uint32 *) next == 0)
		r->pos = begin + wal_segment_size;
	return true;
}

/* Go to a record's start that is not behind "begin". */
static bool
find_start(Reader *r, XLogRecPtr begin)
{
	XLogPageHeader header = read_header(r, begin);
	uint32		rest;

	if (header == NULL)
		return false;
	r->pos = begin;
	if ((header->xlp_info & XLP_FIRST_IS_CONTRECORD) == 0)
		return true;
	rest = header->xlp_rem_len;

	for (XLogRecPtr page = begin - XLOG_BLCKSZ;; page -= XLOG_BLCKSZ)
	{
		if ((header = read_header(r, page)) == NULL)
			return r->gone && skip_continuation(r, begin, rest);
		r->pos = page + XLogPageHeaderSize(header);
		if (header->xlp_info & XLP_FIRST_IS_CONTRECORD)
			r->pos += MAXALIGN64(header->xlp_rem_len);
		if (r->pos < page + XLOG_BLCKSZ)
			return true;
	}
}

/*
 * What is wrong with a segment in pg_wal, or NULL.  Files in the directory
 * "copies", if there is one, take the place of those in pg_wal.
 */
char *
wal_check_segment(WalCheck *check, const char *file, const char *copies)
{
	Reader		r = {.check = check, .file = file, .copies = copies, .fd = -1, .chunk_start = PG_UINT64_MAX};
	XLogRecPtr	prev = InvalidXLogRecPtr;
	XLogRecPtr	begin;
	XLogRecPtr	end;
	TimeLineID	tli;
	bool		ok = true;

	XLogFromFileName(file, &tli, &r.segno, wal_segment_size);
	begin = r.segno * wal_segment_size;
	end = begin + wal_segment_size;

	/* A ".partial" one ends with its timeline. */
	foreach_ptr(TimeLineHistoryEntry, entry, check->history)
	{
		if (entry->tli == tli && !XLogRecPtrIsInvalid(entry->end))
			end = Min(end, entry->end);
	}

	/* A record that fills many segments is read once, not for each of them. */
	r.chunk = palloc(CHUNK_SIZE);
	if (copies == NULL && check->last_start < begin && begin < check->last_end)
	{
		prev = check->last_start;
		r.pos = check->last_end;
		ok = read_header(&r, begin) != NULL;
	}
	else
		ok = find_start(&r, begin);

	while (ok && r.pos < end)
	{
		r.overwritten = false;
		ok = check_record(&r, &prev);
	}
	if (ok && copies == NULL && !r.overwritten && !XLogRecPtrIsInvalid(prev))
	{
		check->last_start = prev;
		check->last_end = r.pos;
	}

	if (r.fd >= 0)
		CloseTransientFile(r.fd);
	pfree(r.chunk);
	return r.problem;
}
