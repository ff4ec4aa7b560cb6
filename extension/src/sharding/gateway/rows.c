/*-------------------------------------------------------------------------
 *
 * rows.c
 *	  Encode and decode the rows that are sent from one shard to another.
 *
 * Each value has a length of 32 bits, or -1 for null, and then its bytes.  The
 * most common types go as they are.  The others use their binary format, in which
 * no setting changes a value, and an enum has its label.  Text is the last resort.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/transam.h"
#include "catalog/pg_type.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "port/pg_bitutils.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"
#include "utils/typcache.h"
#include "varatt.h"

#include "sharding/gateway/gateway.h"

typedef enum Form
{
	FORM_DROPPED,				/* another shard's table may lack this column */
	FORM_DATUM,
	FORM_BYTES,
	FORM_BINARY,
	FORM_TEXT,
} Form;

typedef struct ColumnCoder
{
	Form		form;
	FmgrInfo	function;
	Oid			parameter;
} ColumnCoder;

struct RowCoder
{
	int			count;
	ColumnCoder columns[FLEXIBLE_ARRAY_MEMBER];
};

/* A record without a named type can't be read back. */
bool
shard_can_travel(Oid type)
{
	return get_typtype(type) != TYPTYPE_PSEUDO;
}

/* Only their names are the same on all shards. */
static bool
has_own_ids(Oid type)
{
	return type == REGCONFIGOID || type == REGDICTIONARYOID || type == REGCLASSOID || type == REGNAMESPACEOID ||
		type == REGROLEOID || type == REGCOLLATIONOID || type == REGPROCOID || type == REGPROCEDUREOID ||
		type == REGOPEROID || type == REGOPERATOROID;
}

bool
shard_has_binary_format(Oid type)
{
	HeapTuple	row;
	bool		has;

	check_stack_depth();
	type = getBaseType(type);
	/* tsqueryrecv() fails for an empty query. */
	if (type == TSQUERYOID || has_own_ids(type))
		return false;
	row = SearchSysCache1(TYPEOID, ObjectIdGetDatum(type));
	if (row == NULL)
		elog(ERROR, "cache lookup failed for type %u", type);
	has = OidIsValid(((Form_pg_type) GETSTRUCT(row))->typsend) && OidIsValid(((Form_pg_type) GETSTRUCT(row))->typreceive);
	ReleaseSysCache(row);
	if (type_is_array(type))
		return has && shard_has_binary_format(get_element_type(type));
	if (type_is_multirange(type))
		return shard_has_binary_format(get_multirange_range(type));
	if (type_is_range(type))
		return shard_has_binary_format(get_range_subtype(type));
	if (type_is_rowtype(type))
	{
		TupleDesc	fields = lookup_rowtype_tupdesc_copy(type, -1);

		for (int i = 0; i < fields->natts; i++)
			has &= TupleDescAttr(fields, i)->attisdropped || shard_has_binary_format(TupleDescAttr(fields, i)->atttypid);
	}
	return has;
}

static Form
form_of(Oid type)
{
	if (type < FirstGenbkiObjectId && get_typbyval(type) && !has_own_ids(type))
		return FORM_DATUM;
	if (type == TEXTOID || type == VARCHAROID || type == BPCHAROID || type == BYTEAOID)
		return FORM_BYTES;
	return shard_has_binary_format(type) ? FORM_BINARY : FORM_TEXT;
}

RowCoder *
shard_row_coder(TupleDesc columns, bool writes)
{
	RowCoder   *coder = palloc0(offsetof(RowCoder, columns) + columns->natts * sizeof(ColumnCoder));

	coder->count = columns->natts;
	for (int i = 0; i < columns->natts; i++)
	{
		/* A domain's constraints aren't checked again: an outer join may have made it null. */
		Oid			type = TupleDescAttr(columns, i)->attisdropped ? InvalidOid : getBaseType(TupleDescAttr(columns, i)->atttypid);
		ColumnCoder *column = &coder->columns[i];
		Oid			function;
		bool		is_varlena;

		column->form = OidIsValid(type) ? form_of(type) : FORM_DROPPED;
		if (column->form != FORM_BINARY && column->form != FORM_TEXT)
			continue;
		if (writes)
			(column->form == FORM_BINARY ? getTypeBinaryOutputInfo : getTypeOutputInfo) (type, &function, &is_varlena);
		else
			(column->form == FORM_BINARY ? getTypeBinaryInputInfo : getTypeInputInfo) (type, &function, &column->parameter);
		fmgr_info(function, &column->function);
	}
	return coder;
}

static void
write_bytes(StringInfo into, const void *bytes, int length)
{
	pq_sendint32(into, length);
	appendBinaryStringInfoNT(into, bytes, length);
}

void
shard_write_row(RowCoder *coder, TupleTableSlot *row, StringInfo into)
{
	slot_getallattrs(row);
	for (int i = 0; i < coder->count; i++)
	{
		ColumnCoder *column = &coder->columns[i];
		Datum		value = row->tts_values[i];

		if (column->form == FORM_DROPPED)
			continue;
		if (row->tts_isnull[i])
			pq_sendint32(into, -1);
		else if (column->form == FORM_DATUM)
		{
			pq_sendint32(into, sizeof(int64));
			pq_sendint64(into, (int64) value);
		}
		else if (column->form == FORM_TEXT)
		{
			char	   *text = OutputFunctionCall(&column->function, value);

			write_bytes(into, text, strlen(text));
		}
		else
		{
			bytea	   *bytes = column->form == FORM_BYTES ? DatumGetByteaPP(value) : SendFunctionCall(&column->function, value);

			write_bytes(into, VARDATA_ANY(bytes), VARSIZE_ANY_EXHDR(bytes));
		}
	}
}

void
shard_read_row(RowCoder *coder, StringInfo from, Datum *values, bool *nulls)
{
	for (int i = 0; i < coder->count; i++)
	{
		ColumnCoder *column = &coder->columns[i];
		int			length = column->form == FORM_DROPPED ? -1 : (int32) pq_getmsgint(from, 4);
		StringInfoData bytes;

		nulls[i] = length < 0;
		if (nulls[i])
			values[i] = (Datum) 0;
		else if (column->form == FORM_DATUM)
			values[i] = (Datum) pq_getmsgint64(from);
		else if (column->form == FORM_BYTES)
			values[i] = PointerGetDatum(cstring_to_text_with_len(pq_getmsgbytes(from, length), length));
		else if (column->form == FORM_TEXT)
			values[i] = InputFunctionCall(&column->function, pnstrdup(pq_getmsgbytes(from, length), length), column->parameter, -1);
		else
		{
			initReadOnlyStringInfo(&bytes, unconstify(char *, pq_getmsgbytes(from, length)), length);
			values[i] = ReceiveFunctionCall(&column->function, &bytes, column->parameter, -1);
		}
	}
}

static void
set_for_now(const char *name, const char *value)
{
	(void) set_config_option(name, value, superuser() ? PGC_SUSET : PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
}

/* Until AtEOXact_GUC(), the text of a value means the same value again. */
int
shard_write_exactly(void)
{
	int			level = NewGUCNestLevel();

	set_for_now("extra_float_digits", "3");
	set_for_now("datestyle", "ISO");
	set_for_now("intervalstyle", "postgres");
	set_for_now("standard_conforming_strings", "on");
	return level;
}

/* Until the caller's level of settings ends, the input functions accept every value that a table may have stored. */
void
shard_read_stored_values(void)
{
	set_for_now("xmloption", "content");
	set_for_now("array_nulls", "on");
}

/* Until AtEOXact_GUC(), texts and bytes of values are the same in all sessions. */
int
shard_use_plain_settings(void)
{
	static const char *const settings[][2] = {
		{"extra_float_digits", "3"}, {"datestyle", "ISO, YMD"}, {"intervalstyle", "postgres"}, {"timezone", "GMT"},
		{"standard_conforming_strings", "on"}, {"quote_all_identifiers", "off"}, {"bytea_output", "hex"},
		{"lc_monetary", "C"}, {"client_encoding", "UTF8"},
	};
	int			level = NewGUCNestLevel();

	RestrictSearchPath();
	for (int i = 0; i < lengthof(settings); i++)
		(void) set_config_option(settings[i][0], settings[i][1], PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	return level;
}

/* The text of a value, in the session's styles */
char *
shard_output_text(Datum value, Oid type)
{
	Oid			output;
	bool		is_varlena;

	getTypeOutputInfo(type, &output, &is_varlena);
	return OidOutputFunctionCall(output, value);
}

/* A text that is read back as this value, whatever the session's styles */
char *
shard_exact_text(Datum value, Oid type)
{
	int			level = NewGUCNestLevel();
	char	   *text;

	(void) set_config_option("extra_float_digits", "3", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	if (DateStyle != USE_ISO_DATES)
		(void) set_config_option("datestyle", "ISO", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	text = shard_output_text(value, type);
	AtEOXact_GUC(true, level);
	return text;
}

char *
shard_literal(Datum value, bool is_null, Oid type, bool with_type)
{
	char	   *text = is_null ? "NULL" : quote_literal_cstr(shard_exact_text(value, type));

	return !with_type ? text :
		psprintf("%s::%s", text, format_type_extended(type, -1, FORMAT_TYPE_TYPEMOD_GIVEN | FORMAT_TYPE_FORCE_QUALIFY));
}
