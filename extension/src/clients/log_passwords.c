/*-------------------------------------------------------------------------
 *
 * log_passwords.c
 *	  Keep passwords out of the server's log.
 *
 * The log leaves the node's directory, and PostgreSQL quotes statements in
 * it.  If any part of an entry shows signs of a password, the entry loses all
 * of its string constants, because the password may be a parameter or an
 * argument of format().  The statements' structure stays, for audits.
 *
 * The core's scanner can't be used, because it raises errors, and because
 * messages mix SQL with prose.  Where the constants can't be told apart, as
 * after a syntax error, a text is cut off at the first sign instead.
 *
 * The client gets the unchanged message, so we write the log's copy here, and
 * the core then doesn't.
 *
 * Runs in any process.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "lib/stringinfo.h"
#include "parser/parser.h"
#include "tcop/tcopprot.h"

#include "clients/log_passwords.h"

#define MASK "***"
#define SPACES " \t\n\r\f\v"

static emit_log_hook_type next_emit_log = NULL;

static bool
is_letter(char c)
{
	return isalnum((unsigned char) c) || c == '_' || IS_HIGHBIT_SET(c);
}

/* Returns the end of the comment that begins here, or "at" if none does. */
static const char *
after_comment(const char *at)
{
	int depth = 0;

	if (strncmp(at, "--", 2) == 0)
		return at + strcspn(at, "\n\r");
	while (*at != '\0' && (depth > 0 || strncmp(at, "/*", 2) == 0))
	{
		int step = (strncmp(at, "/*", 2) == 0) - (strncmp(at, "*/", 2) == 0);

		depth += step;
		at += step == 0 ? 1 : 2;
	}
	return at;
}

static const char *
next_token(const char *at)
{
	const char *before = NULL;

	while (at != before)
	{
		before = at;
		at = after_comment(at + strspn(at, SPACES));
	}
	return at;
}

/* Returns the end of the word if the text begins with it, and otherwise NULL. */
static const char *
after_word(const char *at, const char *word)
{
	size_t length = strlen(word);

	return strnlen(at, length) == length && pg_strncasecmp(at, word, length) == 0 && !is_letter(at[length]) ? at + length : NULL;
}

/* This also finds the ends of longer names, such as "sslpassword" and "ldapbindpasswd". */
static const char *
after_password(const char *at)
{
	const char *end = after_word(at, "password");

	return end != NULL ? end : after_word(at, "passwd");
}

/* If "://user:password@" begins here, returns where the password begins, and its length. */
static const char *
password_of_uri(const char *at, size_t *length)
{
	const char *password;

	if (strncmp(at, "://", 3) != 0)
		return NULL;
	password = at + 3 + strcspn(at + 3, ":/" SPACES);
	if (*password++ != ':')
		return NULL;
	*length = strcspn(password, "/" SPACES);
	while (*length > 0 && password[*length] != '@')
		(*length)--;
	return *length > 0 ? password : NULL;
}

/* After a syntax error, any statement about a role counts, because the word PASSWORD may be misspelled. */
static bool
is_sign(const char *at, bool is_malformed)
{
	const char *end = after_password(at);
	size_t length;

	if (end != NULL)
	{
		end = next_token(end + (*end == '"'));
		return (*end != '\0' && strchr("'$%=", *end) != NULL) || pg_strncasecmp(end, "e'", 2) == 0 ||
			   pg_strncasecmp(end, "u&'", 3) == 0;
	}
	end = after_word(at, "create") != NULL ? after_word(at, "create") : after_word(at, "alter");
	if (end == NULL)
		return password_of_uri(at, &length) != NULL;
	at = next_token(end);
	end = after_word(at, "user");
	return after_word(at, "subscription") != NULL || (end != NULL && after_word(next_token(end), "mapping") != NULL) ||
		   (is_malformed && (end != NULL || after_word(at, "role") != NULL || after_word(at, "group") != NULL));
}

static const char *
first_sign(const char *text, bool is_malformed)
{
	for (const char *at = text; at != NULL && *(at += strcspn(at, "pPcCaA:")) != '\0'; at++)
		if (is_sign(at, is_malformed))
			return at;
	return NULL;
}

/* Returns the end of the constant that this quote opens, or NULL if it has none. */
static const char *
after_quoted(const char *at, bool has_escapes)
{
	for (at++; *at != '\0'; at++)
	{
		if ((*at == '\'' && at[1] == '\'') || (*at == '\\' && has_escapes && at[1] != '\0'))
			at++;
		else if (*at == '\'')
			return at + 1;
	}
	return NULL;
}

/* Returns the length of the $tag$ that begins here, or 0. */
static size_t
tag_length(const char *at)
{
	size_t length = 1;

	if (*at != '$' || isdigit((unsigned char) at[1]))
		return 0;
	while (is_letter(at[length]))
		length++;
	return at[length] == '$' ? length + 1 : 0;
}

static const char *
after_dollar_quoted(const char *at, size_t length)
{
	for (const char *end = strchr(at + length, '$'); end != NULL; end = strchr(end + 1, '$'))
		if (strncmp(end, at, length) == 0)
			return end + length;
	return NULL;
}

/* Returns the end of the quoted name that begins here, or NULL.  Messages put whole statements into such quotes, too. */
static const char *
after_name(const char *at)
{
	const char *end = *at == '"' ? memchr(at + 1, '"', strnlen(at + 1, NAMEDATALEN)) : NULL;

	for (const char *each = at; end != NULL && each < end; each++)
		if (is_sign(each, false) || (*each == '\'' && !is_letter(each[-1])))
			return NULL;
	return end == NULL ? NULL : end + 1;
}

/* Appends a word or one other character, or masks the bare password of a connection string.  Returns the end. */
static const char *
append_plain(StringInfo out, const char *at)
{
	size_t length = 0;
	const char *secret = password_of_uri(at, &length);
	const char *end = at + 1;

	while (is_letter(*at) && (is_letter(*end) || *end == '$'))
		end++;
	/* The apostrophe of "can't" opens no constant. */
	if (strncmp(end - 1, "n't ", 4) == 0)
		end += 2;
	for (const char *each = at; *end == '=' && strchr("'$", end[1]) == NULL && each < end; each++)
		if (after_password(each) == end)
		{
			secret = end + 1;
			length = strcspn(secret, SPACES);
		}
	appendBinaryStringInfo(out, at, (int) ((secret != NULL ? secret : end) - at));
	if (secret == NULL)
		return end;
	appendStringInfoString(out, MASK);
	return secret + length;
}

/* Returns false if a constant has no end, which also happens if an apostrophe of prose was taken for a quote. */
static bool
append_without_constants(StringInfo out, const char *at)
{
	const char *previous = at;
	const char *body = NULL; /* the opening tag of the function's body that we are in */

	while (*at != '\0')
	{
		const char *kept = after_comment(at) != at ? after_comment(at) : after_name(at);
		size_t tag = tag_length(at);
		const char *token = at;

		if (tag > 0 && body != NULL && strncmp(at, body, tag) == 0)
		{
			kept = at + tag;
			body = NULL;
		}
		else if (tag > 0 && body == NULL && (after_word(previous, "do") != NULL || after_word(previous, "as") != NULL))
		{
			kept = at + tag;
			body = at;
		}

		if (kept != NULL)
		{
			const char *sign = at;

			/* A statement that was commented out may have a password, too. */
			while (sign < kept && !is_sign(sign, false))
				sign++;
			appendBinaryStringInfo(out, at, (int) (sign - at));
			appendStringInfoString(out, sign < kept ? MASK : "");
			at = kept;
		}
		else if (*at == '\'' || tag > 0)
		{
			bool has_escapes = after_word(previous, "e") == at || !standard_conforming_strings;

			at = tag > 0 ? after_dollar_quoted(at, tag) : after_quoted(at, has_escapes);
			if (at == NULL)
				return false;
			appendStringInfoString(out, "'" MASK "'");
		}
		else
			at = append_plain(out, at);
		if (strchr(SPACES, *token) == NULL)
			previous = token;
	}
	return true;
}

/* Returns a copy for the log.  It is cut off at "cut" unless that is NULL. */
static char *
masked(const char *text, const char *cut)
{
	StringInfoData out;

	if (text == NULL)
		return NULL;
	initStringInfo(&out);
	if (cut == NULL && append_without_constants(&out, text))
		return out.data;
	if (cut == NULL)
		cut = first_sign(text, true);
	resetStringInfo(&out);
	appendBinaryStringInfo(&out, text, (int) Min(strcspn(text, "'$"), cut != NULL ? cut - text : strlen(text)));
	appendStringInfoString(&out, MASK);
	return out.data;
}

/* A malformed statement keeps the word that was the sign, so that one can tell its kind. */
static const char *
cut_of_malformed(const char *text)
{
	const char *sign = first_sign(text, true);

	if (sign == NULL || after_password(sign) != NULL || *sign == ':')
		return sign;
	sign = next_token(sign + strcspn(sign, "/-" SPACES));
	while (is_letter(*sign))
		sign++;
	return sign + (*sign == ' ');
}

static void
log_masked(ErrorData *edata, char **parts[], int count, bool is_malformed)
{
	ErrorData whole = *edata;
	const char *statement = debug_query_string;
	char *masked_statement = masked(statement, is_malformed ? cut_of_malformed(statement) : NULL);
	emit_log_hook_type hook = emit_log_hook;

	PG_TRY();
	{
		for (int i = 0; i < count; i++)
		{
			const char *text = *parts[i];
			const char *cut = is_malformed ? cut_of_malformed(text) : NULL;

			/* These quote the token at which a parser has stopped. */
			if (text != NULL && ((is_malformed && i == 0) || strstr(text, "in connection info string") != NULL))
				cut = strchr(text, '"');
			*parts[i] = masked(text, cut);
		}
		/* log_context.c must see that a function was running, and then replaces the context. */
		if (Log_error_verbosity == PGERROR_TERSE && whole.context != NULL && strstr(whole.context, "PL/") != NULL)
			strlcpy(edata->context, "PL/", sizeof("PL/"));
		debug_query_string = masked_statement;
		edata->output_to_client = false;
		emit_log_hook = next_emit_log;
		EmitErrorReport();
		for (int i = 0; i < count; i++)
			if (*parts[i] != NULL)
				pfree(*parts[i]);
	}
	PG_FINALLY();
	{
		emit_log_hook = hook;
		debug_query_string = statement;
		*edata = whole;
	}
	PG_END_TRY();
	if (masked_statement != NULL)
		pfree(masked_statement);
	edata->output_to_server = false;
}

static void
hide_passwords(ErrorData *edata)
{
	char **parts[] = {&edata->message, &edata->detail, &edata->detail_log,
					  &edata->hint, &edata->internalquery, &edata->context};
	bool is_malformed = edata->sqlerrcode == ERRCODE_SYNTAX_ERROR;
	bool has_sign = first_sign(debug_query_string, is_malformed) != NULL;

	for (int i = 0; i < lengthof(parts) && !has_sign; i++)
		has_sign = first_sign(*parts[i], is_malformed) != NULL;
	if (has_sign && edata->output_to_server)
		log_masked(edata, parts, lengthof(parts), is_malformed);
	else if (next_emit_log)
		next_emit_log(edata);
}

/* It must be installed right after log_context.c, so that the other hooks call it with their final message. */
void
quorate_install_log_passwords(void)
{
	next_emit_log = emit_log_hook;
	emit_log_hook = hide_passwords;
}
