-- For values that a gateway carries between shards: a text that is read back as this value, whatever the session's styles.
CREATE FUNCTION quorate.exact_text(value anyelement) RETURNS text
LANGUAGE SQL STABLE STRICT SET DateStyle = ISO SET extra_float_digits = 3
AS $$
	SELECT pg_catalog.concat(value)
$$;
